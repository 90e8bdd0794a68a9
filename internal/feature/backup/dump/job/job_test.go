package job

import (
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/api/dumpapi"
)

func TestDefaultKeep_RequestsDisplaceNoOlderDump(t *testing.T) {
	now := time.Now()
	all := []dumpapi.Summary{{Status: dumpapi.Complete, StartedAt: now.AddDate(0, 0, -9)}, {Status: dumpapi.Incomplete, StartedAt: now}}
	for n := 1; n < 20; n++ {
		if got := defaultKeep(append([]dumpapi.Summary{}, all...), now); got != n+1 {
			t.Fatalf("with %d complete dumps and a new one, %d are kept", n, got)
		}
		all = append(all, dumpapi.Summary{Status: dumpapi.Complete, StartedAt: now})
	}
}

func TestDisplaced_CountsTheNextDumpAndSparesOthers(t *testing.T) {
	all := []dumpapi.Summary{
		{Name: "1-own", Status: dumpapi.Complete},
		{Name: "2-other", Status: dumpapi.Complete},
		{Name: "3-own", Status: dumpapi.Damaged},
		{Name: "4-own", Status: dumpapi.Complete},
		{Name: "5-own", Status: dumpapi.Incomplete},
	}
	owns := func(name string) bool { return strings.HasSuffix(name, "-own") }
	for keep, want := range map[int]string{1: "1-own 3-own 4-own", 2: "1-own 3-own", 3: ""} {
		if got := strings.Join(displaced(all, owns, keep), " "); got != want {
			t.Errorf("keep %d: got %q, want %q", keep, got, want)
		}
	}
}

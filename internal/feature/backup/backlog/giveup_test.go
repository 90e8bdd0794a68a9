package backlog

import (
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature/backup/ownership"
)

func TestGiveUp_DropsWhatWasConfirmed(t *testing.T) {
	saved := []pgstate.WaitingSegment{{Name: "0", End: 5}}
	for name, tc := range map[string]struct {
		change  func(*fixture)
		planned int
		actions string
		gap     Gap
	}{
		"a failing archiver": {func(*fixture) {}, 4, "A B checkpoint", Gap{First: "A", Last: "B", End: 20, Segments: 2}},
		"archiving works":    {change: func(f *fixture) { f.backlog.Stalled = false }},
		"saved files too": {
			func(f *fixture) { f.stranded = saved }, 5, "0 A B checkpoint", Gap{First: "0", Last: "B", End: 20, Segments: 3},
		},
		"a stopped server": {
			func(f *fixture) { f.stranded, f.state.Running = saved, false }, 1, "0", Gap{First: "0", Last: "0", End: 5, Segments: 1},
		},
	} {
		f := newFixture()
		f.free, f.reserve = 100, 0
		tc.change(f)
		if plan, err := f.plan(t.Context(), f.env()); err != nil || plan.Count != tc.planned || len(f.actions) > 0 {
			t.Errorf("%s: planned %+v and did %v: %v", name, plan, f.actions, err)
		}
		files, err := f.giveUp(t.Context(), f.env(), "B")
		if got := strings.Join(f.actions, " "); got != tc.actions || f.stored() != tc.gap || files.Count != tc.gap.Segments || err != nil {
			t.Errorf("%s: got actions %q, %+v and gap %+v: %v", name, got, files, f.stored(), err)
		}
	}
}

func TestReserve_DefaultsToNeverExceptInCopy(t *testing.T) {
	archives, copied := &config.PgBackRest{}, ownership.Identity{CopyOf: "x"}
	for name, tc := range map[string]struct {
		backup config.Backup
		id     ownership.Identity
		want   int64
	}{
		"by default":                 {config.Backup{PgBackRest: archives}, ownership.Identity{}, 0},
		"the repository was taken":   {config.Backup{PgBackRest: archives}, ownership.Identity{Owner: "x"}, 0},
		"a copy":                     {config.Backup{PgBackRest: archives}, copied, 100},
		"a copy that keeps all WAL":  {config.Backup{PgBackRest: archives, DropWALBelow: config.WALReserve{Never: true}}, copied, 0},
		"a copy with its own script": {config.Backup{}, copied, 0},
		"a limit":                    {config.Backup{DropWALBelow: config.WALReserve{Percent: 5}}, ownership.Identity{}, 50},
	} {
		if got := reserve(tc.backup, tc.id).Of(1000); got != tc.want {
			t.Errorf("%s: got %d, want %d", name, got, tc.want)
		}
	}
}

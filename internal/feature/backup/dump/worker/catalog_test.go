package worker

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/pgha/pgha/internal/api/dumpapi"
)

func TestExpired_KeepsTheNewestCompleteDumpsAndThoseOfOthers(t *testing.T) {
	const own, other = "-0000000a", "-0000000b"
	rapid.Check(t, func(t *rapid.T) {
		var all []entry
		for i := range rapid.IntRange(1, 12).Draw(t, "count") {
			all = append(all, entry{Summary: dumpapi.Summary{
				Name:   fmt.Sprintf("202605%02dT020000Z", i+1) + rapid.SampledFrom([]string{own, own, other}).Draw(t, "owner"),
				Status: rapid.SampledFrom([]dumpapi.Status{dumpapi.Complete, dumpapi.Complete, dumpapi.Incomplete, dumpapi.Damaged}).Draw(t, "status"),
			}})
		}
		fresh, keep := rapid.SampledFrom(all).Draw(t, "fresh"), rapid.IntRange(0, 5).Draw(t, "keep")
		removed := map[string]bool{}
		surplus, err := expired(all, fresh.Name, keep, func(name string) bool { return strings.HasSuffix(name, fresh.Name[16:]) })
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range surplus {
			removed[e.Name] = true
			if fresh.Status != dumpapi.Complete || e.Name == fresh.Name || !strings.HasSuffix(e.Name, fresh.Name[16:]) {
				t.Fatalf("%s expired after %s, which is %s", e.Name, fresh.Name, fresh.Status)
			}
		}
		if fresh.Status != dumpapi.Complete {
			return
		}
		var complete, kept []string
		for _, e := range all {
			if e.Name == fresh.Name || !strings.HasSuffix(e.Name, fresh.Name[16:]) {
				continue
			}
			if e.Status == dumpapi.Incomplete && removed[e.Name] != (e.Name < fresh.Name) {
				t.Fatalf("incomplete dump %s: removed = %t after %s", e.Name, removed[e.Name], fresh.Name)
			}
			if e.Status == dumpapi.Complete {
				if complete = append(complete, e.Name); !removed[e.Name] {
					kept = append(kept, e.Name)
				}
			}
		}
		if want := complete[max(0, len(complete)-max(keep-1, 0)):]; !slices.Equal(kept, want) {
			t.Fatalf("kept %v besides the new dump, want %v", kept, want)
		}
	})
}

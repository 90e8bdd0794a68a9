package postgres

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/pgha/pgha/internal/base/pgstate"
)

func TestMissingUntil_ChecksEverySegmentOfTheFormerTimeline(t *testing.T) {
	t.Parallel()
	a, b, archive, waiting := unarchivedPair(t)
	from, err := a.Archive.OldestUnarchived(t.Context(), a.observe().FlushLSN)
	a.must(err)
	a.pm.Crash()
	b.promote()
	for _, step := range []struct {
		archived string
		missing  pgstate.LSN // segments from the first one to the newest missing one
	}{{"other", 3}, {waiting[2], 2}, {waiting[0], 2}, {waiting[1], 0}} {
		b.must(os.WriteFile(filepath.Join(archive, step.archived), nil, 0o644))
		got, err := b.Archive.MissingUntil(t.Context(), "cp "+archive+"/%f %p", from, from+3<<20)
		if want := from + step.missing<<20; err != nil || got != want {
			t.Errorf("with %s: got %s, %v; want %s", step.archived, got, err, want)
		}
	}
}

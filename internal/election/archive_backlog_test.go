package election

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// fullVolume has ten waiting segments of 16 bytes, named 0 to 9, on a volume that is just below its reserve.
func fullVolume() pgstate.ArchiveBacklog {
	b := pgstate.ArchiveBacklog{SegmentSize: 16, Stalled: true, Free: 40, Reserve: 48, RetainedFrom: 160}
	for i := range 10 {
		b.Waiting = append(b.Waiting, pgstate.WaitingSegment{Name: fmt.Sprint(i), End: pgstate.LSN(16 * (i + 1))})
	}
	return b
}

func TestWALToDrop(t *testing.T) {
	for name, tc := range map[string]struct {
		change func(*pgstate.ArchiveBacklog)
		want   string
	}{
		"until twice the reserve is free": {func(*pgstate.ArchiveBacklog) {}, "[0 1 2 3]"},
		"enough space":                    {func(b *pgstate.ArchiveBacklog) { b.Free = 48 }, "[]"},
		"never":                           {func(b *pgstate.ArchiveBacklog) { b.Free, b.Reserve = 0, 0 }, "[]"},
		"archiving works":                 {func(b *pgstate.ArchiveBacklog) { b.Stalled = false }, "[]"},
		"paused":                          {func(b *pgstate.ArchiveBacklog) { b.Paused = true }, "[]"},
		"tables filled the volume":        {func(b *pgstate.ArchiveBacklog) { b.Waiting = b.Waiting[:2] }, "[]"},
		"a slot retains most of it":       {func(b *pgstate.ArchiveBacklog) { b.RetainedFrom = 40 }, "[0 1]"},
		"retention is unknown":            {func(b *pgstate.ArchiveBacklog) { b.RetainedFrom = 0 }, "[]"},
	} {
		b := fullVolume()
		tc.change(&b)
		if got := fmt.Sprint(WALToDrop(b).Paths); got != tc.want {
			t.Errorf("%s: dropped %s, want %s", name, got, tc.want)
		}
	}
}

func TestDropViolation_RejectsUnsafeRemovals(t *testing.T) {
	for name, change := range map[string]func(*pgstate.ArchiveBacklog){
		"never":           func(b *pgstate.ArchiveBacklog) { b.Reserve = 0 },
		"paused":          func(b *pgstate.ArchiveBacklog) { b.Paused = true },
		"archiving works": func(b *pgstate.ArchiveBacklog) { b.Stalled = false },
		"enough space":    func(b *pgstate.ArchiveBacklog) { b.Free = 48 },
		"retained":        func(b *pgstate.ArchiveBacklog) { b.RetainedFrom = 31 },
		"not the oldest":  func(b *pgstate.ArchiveBacklog) { b.Waiting[0].Name = "older" },
		"not waiting":     func(b *pgstate.ArchiveBacklog) { b.Waiting = b.Waiting[:1] },
	} {
		b := fullVolume()
		change(&b)
		if DropViolation(b, []string{"0", "1"}) == "" {
			t.Errorf("%s: the removal was accepted", name)
		}
	}
}

func TestWALToDrop_AlwaysPassesGuard(t *testing.T) {
	r, dropped := rand.New(rand.NewPCG(1, 2)), 0
	for range 5000 {
		b := fullVolume()
		b.Waiting, b.Stalled, b.Paused = b.Waiting[:r.IntN(11)], r.IntN(4) > 0, r.IntN(4) == 0
		b.Free, b.Reserve, b.RetainedFrom = r.Int64N(100), r.Int64N(100), pgstate.LSN(r.IntN(200))
		names := WALToDrop(b).Paths
		if why := DropViolation(b, names); why != "" {
			t.Fatalf("%+v: %s", b, why)
		}
		dropped += len(names)
	}
	if dropped == 0 {
		t.Error("no case dropped a segment")
	}
}

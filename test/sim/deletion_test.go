package sim

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// The rules that delete WAL and dumps do not depend on other members, so each has a small simulation of its own. It
// applies the rule repeatedly to a changing volume or bucket, and checks the outcome without the production guard.

const deletionSeeds = 300

// firstFailure returns the error of the first seed that fails.
func firstFailure(run func(*rand.Rand) error) error {
	for seed := range uint64(deletionSeeds) {
		if err := run(rand.New(rand.NewPCG(seed, 0))); err != nil {
			return fmt.Errorf("seed %d: %w", seed, err)
		}
	}
	return nil
}

// simulateWALVolume writes one segment per step while the archive fails and recovers, a slot stalls and resumes, and the
// cluster is paused and resumed. Sizes are in segments. It returns the number of dropped segments.
func simulateWALVolume(r *rand.Rand, rule func(pgstate.ArchiveBacklog) election.Removal) (dropped int, err error) {
	size, reserve := int64(40+r.IntN(60)), int64(4+r.IntN(6))
	b := pgstate.ArchiveBacklog{SegmentSize: 1, Reserve: reserve}
	var written, archived, slot pgstate.LSN
	slotStalled := false
	for range 1000 {
		toggle := func(state *bool, on, off int) { *state = *state && r.IntN(off) != 0 || !*state && r.IntN(on) == 0 }
		toggle(&b.Stalled, 50, 100)
		toggle(&slotStalled, 300, 30)
		toggle(&b.Paused, 500, 20)
		free := func() int64 { return size - int64(written-min(archived, slot)) }
		if free() > 0 {
			written++
		}
		if !b.Stalled {
			archived = min(written, archived+3)
		}
		if !slotStalled {
			slot = written
		}
		b.Waiting, b.Free, b.RetainedFrom = nil, free(), slot
		for end := archived + 1; end <= written; end++ {
			b.Waiting = append(b.Waiting, pgstate.WaitingSegment{Name: end.String(), End: end})
		}
		n := len(rule(b).Paths)
		archived, dropped = archived+pgstate.LSN(n), dropped+n
		switch {
		case n > 0 && (!b.Stalled || b.Paused || b.Free >= reserve):
			return dropped, errors.New("WAL was dropped without need")
		case free() != b.Free+int64(n):
			return dropped, errors.New("dropping WAL freed no space")
		case free() == 0 && b.Stalled && !b.Paused && !slotStalled:
			return dropped, errors.New("unarchived WAL filled the volume")
		}
	}
	return dropped, nil
}

func TestScenarios_DropUnarchivedWAL(t *testing.T) {
	for _, c := range []struct {
		bug  func(*pgstate.ArchiveBacklog)
		want string
	}{
		{func(*pgstate.ArchiveBacklog) {}, ""},
		{func(b *pgstate.ArchiveBacklog) { b.Stalled = true }, "without need"},
		{func(b *pgstate.ArchiveBacklog) { b.Paused = false }, "without need"},
		{func(b *pgstate.ArchiveBacklog) { b.RetainedFrom = 1 << 40 }, "freed no space"},
		{func(b *pgstate.ArchiveBacklog) { b.Reserve = 0 }, "filled the volume"},
	} {
		total := 0
		err := firstFailure(func(r *rand.Rand) error {
			dropped, err := simulateWALVolume(r, func(b pgstate.ArchiveBacklog) election.Removal {
				c.bug(&b)
				return election.WALToDrop(b)
			})
			total += dropped
			return err
		})
		checkDeletion(t, err, c.want, total)
	}
}

func checkDeletion(t *testing.T, err error, want string, deleted int) {
	t.Helper()
	switch {
	case want == "" && (err != nil || deleted == 0):
		t.Errorf("the production rule made %d deletions and failed with: %v", deleted, err)
	case want != "" && (err == nil || !strings.Contains(err.Error(), want)):
		t.Errorf("seeded bug: got error %v, want %q", err, want)
	}
}

// simulateDumps lets two clusters dump to one destination with a clock that sometimes jumps back. Dumps are interrupted
// or damaged, and so is their removal. It returns the number of removed dumps.
func simulateDumps(r *rand.Rand, bug func(*election.StoredDump)) (removed int, err error) {
	var all []election.StoredDump
	keep := 1 + r.IntN(4)
	count := func(own bool) (n int) {
		for _, d := range all {
			if d.Own == own && d.Intact {
				n++
			}
		}
		return n
	}
	for step := range 60 {
		now := 1000 + step
		if r.IntN(10) == 0 {
			now -= r.IntN(100)
		}
		fresh := election.StoredDump{Name: fmt.Sprintf("%04d-%02d", now, step), Own: r.IntN(4) != 0, Finished: r.IntN(3) != 0}
		fresh.Intact = fresh.Finished && r.IntN(5) != 0
		all = append(all, fresh)
		slices.SortFunc(all, func(a, b election.StoredDump) int { return strings.Compare(a.Name, b.Name) })
		if !fresh.Own {
			continue
		}
		own, foreign, seen := count(true), count(false), slices.Clone(all)
		for i := range seen {
			bug(&seen[i])
		}
		names := election.DumpsToExpire(seen, fresh.Name, keep).Paths
		interrupted := r.IntN(5) == 0
		if interrupted {
			names = names[:r.IntN(len(names)+1)]
		}
		all = slices.DeleteFunc(all, func(d election.StoredDump) bool { return slices.Contains(names, d.Name) })
		switch removed += len(names); {
		case count(false) != foreign:
			return removed, errors.New("a dump of another cluster was removed")
		case count(true) < min(own, keep):
			return removed, errors.New("too few intact dumps remain")
		case fresh.Intact && !interrupted && count(true) > keep:
			return removed, errors.New("too many dumps remain")
		}
	}
	return removed, nil
}

func TestScenarios_ExpireDumps(t *testing.T) {
	for _, c := range []struct {
		bug  func(*election.StoredDump)
		want string
	}{
		{func(*election.StoredDump) {}, ""},
		{func(d *election.StoredDump) { d.Intact = d.Finished }, "too few"},
		{func(d *election.StoredDump) { d.Own = true }, "dump"},
	} {
		total := 0
		err := firstFailure(func(r *rand.Rand) error {
			removed, err := simulateDumps(r, c.bug)
			total += removed
			return err
		})
		checkDeletion(t, err, c.want, total)
	}
}

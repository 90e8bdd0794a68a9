//go:build integration && backups

package histories

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/admin/backupclient"
	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// The events of TestHistories_RestoreMatchesLedger.

func (h *historyRun) anyStandby() *cluster.Member { return h.Others(h.WaitStable())[h.rng.IntN(2)] }

// write completes some segments on the primary, between the client's commits. Some end within a record.
func (h *historyRun) write(primary *cluster.Member, segments int) {
	h.Helper()
	for range segments {
		h.Must(h.writer.WaitAcks(h.Ctx, 2, harness.RecoveryTimeout))
		if h.rng.IntN(3) == 0 {
			h.SQL(primary, "SELECT pg_logical_emit_message(true, 'fill', repeat('x', 1 << 20))")
		} else {
			h.CompleteSegment(primary)
		}
	}
}

// checkpoints makes every member remove the WAL that it is not told to keep.
func (h *historyRun) checkpoints() {
	primary := h.WaitStable()
	for range 2 {
		h.write(primary, 3+h.rng.IntN(3))
		for _, m := range append([]*cluster.Member{primary}, h.Others(primary)...) {
			h.SQL(m, "CHECKPOINT")
		}
	}
}

func (h *historyRun) switchover() {
	candidate := h.anyStandby()
	h.write(h.WaitStable(), h.rng.IntN(3))
	h.MustPghactl("switchover", "--candidate", candidate.Name, "--force")
	h.WaitWritesOn(h.writer, candidate)
	if h.rng.IntN(2) == 0 {
		h.checkpoints()
	}
}

func (h *historyRun) powerCut(m *cluster.Member) {
	h.write(h.WaitStable(), h.rng.IntN(3))
	h.Must(h.PowerCut(h.Ctx, m))
	primary, err := h.WaitPrimary(h.Ctx, harness.RecoveryTimeout, m)
	h.Must(err)
	h.write(primary, h.rng.IntN(4))
	h.Must(m.PowerOn(h.Ctx))
	h.WaitStable()
}

func (h *historyRun) blackout() {
	h.write(h.WaitStable(), h.rng.IntN(3))
	h.Must(h.PowerCut(h.Ctx, h.Members...))
	for _, m := range h.Members {
		h.Must(m.PowerOn(h.Ctx))
	}
	h.write(h.WaitStable(), 1)
}

// repositorySize is the size of the repository's volume, in bytes.
const repositorySize = 512 << 20

// mountRepository returns a new file system, and an empty directory in it.
func mountRepository(t *testing.T) (volume, dir string) {
	volume = pgtest.Dir(t)
	if err := unix.Mount("tmpfs", volume, "tmpfs", 0, fmt.Sprintf("size=%d,mode=0755", repositorySize)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Unmount(volume, unix.MNT_DETACH) }) // the removal of the directory reports a failure
	for _, name := range []string{"other", "repository"} {
		dir = filepath.Join(volume, name)
		if err := os.Mkdir(dir, 0o755); err != nil {
			t.Fatal(err)
		}
		pgtest.Chown(t, dir)
	}
	return volume, dir
}

func (h *historyRun) resizeRepository(size uint64) error {
	return unix.Mount("tmpfs", h.volume, "tmpfs", unix.MS_REMOUNT, fmt.Sprint("size=", size))
}

// fillRepository shrinks the volume to its contents, which fails while they grow.
func (h *historyRun) fillRepository() {
	h.Must(h.WaitFor(h.Ctx, harness.BackupTimeout, "a full repository", func(context.Context) (bool, string) {
		var fs unix.Statfs_t
		err := unix.Statfs(h.volume, &fs)
		if err == nil && fs.Bfree > 0 {
			err = errors.Join(h.resizeRepository((fs.Blocks-fs.Bfree)*uint64(fs.Bsize)), errors.New("it had room"))
		}
		return err == nil, fmt.Sprint(err)
	}))
	h.waitArchivingFails()
}

func (h *historyRun) freeRepository() { h.Must(h.resizeRepository(repositorySize)) }

// hideRepository leaves an empty, writable mount point. As with umount, no program may be using the repository then.
func (h *historyRun) hideRepository() {
	h.waitIdleRepository()
	h.showRepository()
	h.waitArchivingFails()
}

// showRepository exchanges the repository and its mount point.
func (h *historyRun) showRepository() {
	h.Must(unix.Renameat2(unix.AT_FDCWD, h.repo, unix.AT_FDCWD, filepath.Join(h.volume, "other"), unix.RENAME_EXCHANGE))
}

// waitArchivingFails completes segments until the archiver has failed, which proves the fault.
func (h *historyRun) waitArchivingFails() {
	const failures = "SELECT failed_count::text FROM pg_stat_archiver"
	primary := h.WaitStable()
	before := h.SQL(primary, failures)
	h.Must(h.WaitFor(h.Ctx, harness.BackupTimeout, "archiving to fail", func(ctx context.Context) (bool, string) {
		h.CompleteSegment(primary)
		h.Must(h.writer.WaitAcks(ctx, 10, harness.RecoveryTimeout))
		return h.SQL(primary, failures) != before, "all segments were archived"
	}))
}

// waitIdleRepository waits until all WAL is archived, and no backup is running or needed.
func (h *historyRun) waitIdleRepository() backupclient.Overview {
	h.archiveAll()
	return h.WaitOverview("no backup to be due", func(o backupclient.Overview) bool {
		r := o.Repos[0]
		return len(r.Backups) > 0 && r.Window.Includes(r.Backups[len(r.Backups)-1].Name) &&
			!slices.ContainsFunc(o.Jobs, func(j backupclient.JobOverview) bool {
				return j.Kind == backupapi.Kind && (j.Running != nil || j.Failures == 0 && !j.Next.IsZero() && j.Next.Before(time.Now()))
			})
	})
}

func (h *historyRun) backUp() {
	h.waitIdleRepository()
	h.MustPghactl("backup", "now", "--type", []string{"full", "differential", "incremental"}[h.rng.IntN(3)])
	h.write(h.WaitStable(), 1)
}

// shortenRetention lets a new full backup expire all others, and then restores the default.
func (h *historyRun) shortenRetention() {
	set := func(count, kind string) {
		const option = "pgha.backup.pgbackrest.global.repo1-retention-full"
		h.MustPghactl("edit-config", "--force", "-s", option+"="+count, "-s", option+"-type="+kind)
		h.WaitStable()
	}
	oldest := h.waitIdleRepository().Repos[0].Backups[0].Name
	set("1", "count")
	h.MustPghactl("backup", "now")
	h.WaitOverview("backup "+oldest+" to expire", func(o backupclient.Overview) bool {
		return len(o.Repos[0].Backups) > 0 && o.Repos[0].Backups[0].Name != oldest
	})
	set("null", "null")
	h.write(h.WaitStable(), 1)
}

// restoreAndAccept takes the cluster back to a random time.
func (h *historyRun) restoreAndAccept() {
	h.writer.Stop()
	window := h.archiveAll()
	at := h.randomTime(window)
	h.MustPghactl("restore", "--to-time", targetTime(at), "--accept", "--force")
	h.discarded = fmt.Sprint(uint32(window.Timeline))
	h.beginEra(h.checkRows(h.Scenario, h.WaitStable(), at, h.eras.check))
	h.write(h.WaitStable(), h.rng.IntN(3))
}

// undoRestore returns to the end of the history that the last restore has discarded.
func (h *historyRun) undoRestore() {
	h.writer.Stop()
	h.archiveAll()
	h.MustPghactl("restore", "--to-latest", "--timeline", h.discarded, "--accept", "--force")
	h.beginEra(h.checkRows(h.Scenario, h.WaitStable(), time.Now(), h.eras[len(h.eras)-2].check))
}

// replaceHosts restores the cluster on new hosts, which take over the repository as after pgha-agent init --restore.
// The old hosts keep some commits that were not archived.
func (h *historyRun) replaceHosts() {
	h.waitIdleRepository()
	h.Must(h.writer.WaitAcks(h.Ctx, 5, harness.RecoveryTimeout))
	h.Must(h.PowerCut(h.Ctx, h.Members...))
	h.writer.Stop()
	lost, last := h.eras.last(), (&harness.BackupScenario{Scenario: h.Scenario, Repo: h.repo}).WaitSaved("").LastSegment()
	h.old = h.Scenario
	h.startHosts(h.T, map[string]any{"take_over_at": last})
	h.beginEra(h.checkRows(h.Scenario, h.WaitStable(), time.Now(), lost.check))
	h.archiveAll()
}

// bootOldHosts lets the lost cluster elect a leader, commit rows and complete segments.
func (h *historyRun) bootOldHosts() {
	old := h.old
	hosts := old.Members
	if absent := h.rng.IntN(len(hosts) + 1); absent < len(hosts) {
		hosts = old.Others(hosts[absent])
	}
	for _, m := range hosts {
		h.Must(m.PowerOn(h.Ctx))
	}
	primary, err := old.WaitPrimary(h.Ctx, 2*harness.RecoveryTimeout)
	h.Must(err)
	for id := range 3 {
		old.SwitchWAL(primary, fmt.Sprintf("INSERT INTO ledger (id) VALUES (%d)", -id))
		h.write(h.WaitStable(), 1)
	}
	old.WaitCode(primary, "archiving_withheld", true)
	h.Must(old.PowerCut(h.Ctx, hosts...))
}

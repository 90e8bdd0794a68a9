// Package majorupgrade upgrades a cluster to a new major version of PostgreSQL with pg_upgrade.
//
// The operation (operation.go) checks all members, pauses the poolers and requests the upgrade in the consensus store.
// The rules in internal/election decide every later step that stops a server, deletes data or changes the leader. Local
// performs those steps on the member's files.
package majorupgrade

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/proc"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// Names in the state directory.
const (
	recordFile = "upgrade.json"
	// workDir holds both versions of the data during an upgrade, and trialDir the empty cluster of a standby's check.
	workDir, trialDir = "upgrade", "upgrade-check"
	// rehearsalDir holds the copy of the schema. Its name is not longer than trialDir, which limits the socket path.
	rehearsalDir = "upgrade-trial"
	// outputDir keeps the logs of the last pg_upgrade that failed.
	outputDir = "pg_upgrade_output.d"
)

// plan is the result of a successful check on the leader.
type plan struct {
	From programs `json:"from"`
	To   programs `json:"to"`
	// Method is never empty.
	Method Method `json:"method"`
	// Image is true if standbys may reuse their files.
	Image bool `json:"image,omitempty"`
	// DiscardUnlogged and TrustFunctions are the operator's consent; see Params.
	DiscardUnlogged bool `json:"discard_unlogged,omitempty"`
	TrustFunctions  bool `json:"trust_functions,omitempty"`
	// Archives is true if the server archives its WAL.
	Archives bool `json:"archives"`
}

// record is the durable progress of an upgrade on its member.
type record struct {
	election.LocalUpgrade
	Plan plan `json:"plan"`
}

// Local performs the steps of an upgrade on this member, and implements member.Upgrader.
//
// The data directory keeps its path, its inode and its configuration files. Only the cluster's own entries move to the
// work directory and back, so the fencer and the agent never mistake a server of pg_upgrade for the member's.
type Local struct {
	// Progress reports the current step of the job. It must be set before the agent runs.
	Progress func(step string, done, total int64)

	pg     *postgres.Server
	runner proc.Runner
	log    *zap.Logger
	record atomic.Pointer[record]
	// working is held while the work directory is changed, because the operation and the member's job both use it.
	working sync.Mutex
	// prepared is not nil while the work directory has an unused cluster of the new version.
	prepared atomic.Pointer[plan]
	step     atomic.Pointer[string]

	// mayHaveImage is false if the data directory is known to have no image for the standbys.
	mayHaveImage atomic.Bool
	refused      atomic.Int64 // see election.LocalReuse
	// verification is nil unless reused files are unverified. verifying is held while it is replaced.
	verification atomic.Pointer[verification]
	verifying    sync.Mutex
}

// NewLocal loads the upgrade record, if there is one.
func NewLocal(pg *postgres.Server, log *zap.Logger) *Local {
	l, rec := &Local{pg: pg, runner: proc.Runner{Log: log}, log: log}, new(record)
	if err := pg.Data.LoadJSON(recordFile, rec); err != nil && !errors.Is(err, fs.ErrNotExist) {
		// Either version may be the cluster's, so neither is deleted: EndUpgrade refuses a record without a plan.
		log.Error("could not read the upgrade record; this member stays out of service", zap.String("file", recordFile),
			zap.Error(err))
		rec = &record{LocalUpgrade: election.LocalUpgrade{ID: -1}}
	}
	l.record.Store(rec)
	l.mayHaveImage.Store(true)
	l.loadVerification()
	l.step.Store(new("stopping PostgreSQL"))
	return l
}

func (l *Local) save(rec record) error {
	if err := l.pg.Data.SaveJSON(recordFile, rec); err != nil {
		return fmt.Errorf("could not write the upgrade record: %w", err)
	}
	l.record.Store(&rec)
	return nil
}

func (l *Local) report(step string) {
	l.step.Store(&step)
	l.Progress(step, 0, 0)
}

// begin reports and logs the start of a step.
func (l *Local) begin(step string) {
	l.report(step)
	l.log.Info("major upgrade step started", zap.String("step", step))
}

func (l *Local) workspace(name string) workspace { return workspace{l, l.pg.Data.StatePath(name)} }

// UpgradeState returns the record as the rules need it.
func (l *Local) UpgradeState() election.LocalUpgrade { return l.record.Load().LocalUpgrade }

// CanConvert returns an error unless this process has checked the upgrade.
func (l *Local) CanConvert(u election.Upgrade) error {
	if p := l.prepared.Load(); p == nil || p.To.Major != u.To || p.From.Major != u.From {
		return errors.New("the agent was restarted after the check")
	}
	l.begin("stopping PostgreSQL")
	return nil
}

// Convert runs pg_upgrade on the data of the stopped server and verifies the result.
//
// With Link, both versions then share the files of the tables. The old data stays usable because no server of the new
// version opens these files before the commit.
func (l *Local) Convert(ctx context.Context, u election.Upgrade) error {
	l.working.Lock()
	defer l.working.Unlock()
	p, w := l.prepared.Swap(nil), l.workspace(workDir)
	if p == nil {
		return errors.New("the operation has ended")
	}
	if waiting, _ := filepath.Glob(l.pg.Data.Path("pg_wal/archive_status/*.ready")); p.Archives && len(waiting) > 0 {
		return fmt.Errorf("%d WAL files were not archived before the shutdown", len(waiting))
	}
	rec := record{election.LocalUpgrade{ID: u.ID, End: u.End}, *p}
	var control wal.ControlData
	writeImage := w.prepareImage(ctx, *p)
	err := fsutil.Sequence(
		l.pg.Data.RequireStopped,
		func() error { return l.use(p.From) }, // a restarted agent could not infer them from the data directory
		func() error { return l.save(rec) },
		func() error { return l.pg.Data.EnsureDir(w.old()) },
		func() error { return moveEntries(l.pg.Data.Path(), w.old()) },
		func() error { return w.configure(w.old(), p.From) },
		func() error { return w.checkStopped(ctx, *p) },
		func() error { l.begin("running pg_upgrade"); return w.upgrade(ctx, *p) },
		func() (err error) {
			l.begin("verifying the new data")
			rec.FirstXID, err = w.verify(ctx, p.To, p.DiscardUnlogged)
			return err
		},
		func() (err error) { control, err = w.control(p.To); return err },
		func() error { rec.Checkpoint = writeImage(control); return nil },
		datadir.New(w.new(), w.dir, nil, l.log).SyncAll,
	)
	if err != nil {
		return err
	}
	if control.State != wal.ShutDown {
		return fmt.Errorf("the new server is %s after its verification", control.State)
	}
	rec.SystemID = strconv.FormatUint(control.SystemID, 10)
	l.begin("committing")
	return l.save(rec)
}

// EndUpgrade completes the data directory in the new version if install is true, and otherwise in the old one. It may
// be repeated after an interruption at any point.
func (l *Local) EndUpgrade(ctx context.Context, install bool) error {
	l.working.Lock()
	defer l.working.Unlock()
	rec, w := *l.record.Load(), l.workspace(workDir)
	if rec.Plan.To.Major == 0 {
		return fmt.Errorf("%s is unreadable: if another member is the primary, remove it, %s and the data directory",
			l.pg.Data.StatePath(recordFile), w.dir)
	}
	complete, unused := func() error { return l.revert(w, rec.Plan.From) }, rec.Plan.To
	if install {
		complete, unused = func() error { return l.install(w, rec) }, rec.Plan.From
	}
	err := fsutil.Sequence(
		func() error { return w.stopPrograms(ctx) },
		complete,
		l.pg.Data.CheckComplete,
		func() error { return l.removeTablespaces(unused.Major) },
		func() error { return fsutil.RemoveAll(w.dir) },
		func() error { return fsutil.Remove(l.pg.Data.StatePath(recordFile)) },
	)
	if err == nil {
		l.record.Store(new(record))
		if install || !rec.Standby {
			l.begin("starting PostgreSQL")
		}
	}
	return err
}

// removeUnused deletes the empty cluster of a check, unless a conversion has taken it over.
func (l *Local) removeUnused(ctx context.Context) error {
	if !l.working.TryLock() {
		return nil
	}
	defer l.working.Unlock()
	l.prepared.Store(nil)
	if l.UpgradeState().ID != 0 {
		return nil
	}
	return errors.Join(l.workspace(rehearsalDir).remove(ctx), l.workspace(workDir).remove(ctx))
}

func (l *Local) revert(w workspace, from programs) error {
	l.begin("returning to the old version")
	if err := errors.Join(l.use(from), moveEntries(w.old(), l.pg.Data.Path())); err != nil {
		return err
	}
	// pg_upgrade renames the control file before it links the tables.
	control := l.pg.Data.Path("global", "pg_control")
	if exists(control) {
		return nil
	}
	if err := os.Rename(control+".old", control); err != nil {
		return err
	}
	return fsutil.Sync(filepath.Dir(control))
}

// install leaves a standby, so that the usual promotion starts a timeline above those of the old version.
func (l *Local) install(w workspace, rec record) error {
	l.begin("installing the new data")
	rec.Installing = true
	return fsutil.Sequence(
		func() error { return l.save(rec) },
		func() error { return l.use(rec.Plan.To) },
		l.pg.Data.ResetID,
		l.pg.Config.WriteStandbySignal,
		func() error { return l.keepWALLocation(w) },
		func() error { return moveEntries(w.new(), l.pg.Data.Path()) },
	)
}

// keepWALLocation puts the new WAL where the old WAL was, if pg_wal is a symbolic link.
func (l *Local) keepWALLocation(w workspace) error {
	link := filepath.Join(w.old(), "pg_wal")
	target, err := os.Readlink(link)
	if err != nil {
		return nil //nolint:nilerr // it is a directory, or the link has already been moved
	}
	return fsutil.Sequence(
		func() error { return fsutil.EmptyDir(target) },
		func() error { return os.CopyFS(target, os.DirFS(filepath.Join(w.new(), "pg_wal"))) },
		datadir.New(w.old(), w.dir, nil, l.log).SyncAll,
		func() error { return os.Rename(link, l.pg.Data.Path("pg_wal")) },
	)
}

// tablespaces returns the directories that a major version has in the cluster's tablespaces.
func (l *Local) tablespaces(major int) []string {
	var dirs []string
	links, _ := os.ReadDir(l.pg.Data.Path("pg_tblspc"))
	for _, link := range links {
		found, _ := fs.Glob(os.DirFS(l.pg.Data.Path("pg_tblspc", link.Name())), fmt.Sprintf("PG_%d_*", major))
		for _, name := range found {
			dirs = append(dirs, l.pg.Data.Path("pg_tblspc", link.Name(), name))
		}
	}
	return dirs
}

func (l *Local) removeTablespaces(major int) error {
	for _, dir := range l.tablespaces(major) {
		if err := fsutil.RemoveAll(dir); err != nil {
			return err
		}
	}
	return nil
}

// moveEntries durably moves the remaining entries of a cluster from one directory to another.
func moveEntries(from, to string) error {
	if !exists(from) {
		return nil
	}
	for _, name := range append(datadir.ClusterDirs(), "PG_VERSION") {
		source, target := filepath.Join(from, name), filepath.Join(to, name)
		// keepWALLocation may have provided pg_wal. Any other entry that is in the way makes the rename fail.
		if _, err := os.Readlink(target); exists(source) && (name != "pg_wal" || err != nil) {
			if err := os.Rename(source, target); err != nil {
				return err
			}
		}
	}
	return errors.Join(fsutil.Sync(to), fsutil.Sync(from))
}

// exists reports false only if path is known to be absent, so that an I/O error surfaces in the next step.
func exists(path string) bool {
	_, err := os.Lstat(path)
	return !errors.Is(err, fs.ErrNotExist)
}

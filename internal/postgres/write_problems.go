package postgres

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/postgres/conf"
)

// minFreeSpace is the default size of a WAL segment, which PostgreSQL must be able to create at any time.
const minFreeSpace = 16 << 20

// WriteProblems lists the reasons why clients cannot write to a primary that is running.
type WriteProblems struct {
	// Writes holds the problems that make all writes fail or block.
	Writes []problem.Problem
	// Partial holds the problems that affect only some clients, or none yet.
	Partial []problem.Problem
	// Waits lists the commits that are waiting for a synchronous standby. Pass it to the next call.
	Waits []CommitWait
}

// CommitWait identifies a commit that is waiting for a synchronous standby.
type CommitWait struct {
	PID   int
	Query time.Time // start of the statement
}

// WriteProblems checks whether clients can write. A commit counts as blocked if it is also in before, the result of the
// previous call. Disk problems are returned even if the query fails.
func (c *Checks) WriteProblems(ctx context.Context, before []CommitWait) (WriteProblems, error) {
	out, err := c.serverWriteProblems(ctx, before)
	if err != nil {
		return out, err
	}
	switch p, err := c.wraparound(ctx); {
	case err != nil:
		return out, err
	case p.Code == problem.TransactionIDExhausted:
		out.Writes = append(out.Writes, p)
	case p.Code != "":
		out.Partial = append(out.Partial, p)
	}
	settings := c.status.readUserSettings(ctx)
	for _, subscription := range settings.subscriptions {
		out.Partial = append(out.Partial, subscription.problem())
	}
	if databases := readOnlyDatabases(settings.roles); databases != "" {
		out.Partial = append(out.Partial, problem.New(problem.ReadOnlyDefault,
			"default_transaction_read_only is on for the database %s, so writes there fail unless a client overrides it",
			databases).
			WithSeverity(problem.Warning).
			WithRemedy("ALTER DATABASE … RESET default_transaction_read_only"))
	}
	return out, nil
}

// serverWriteProblems finds the problems that affect all databases.
func (c *Checks) serverWriteProblems(ctx context.Context, before []CommitWait) (WriteProblems, error) {
	out := WriteProblems{Writes: c.FullDisks()}
	o := &c.status.obs
	if err := o.lock(ctx); err != nil {
		return out, err
	}
	defer o.unlock()
	if o.conn == nil {
		return out, ErrNotRunning
	}
	var everywhere *settingLine
	var names string
	var pids []int32
	var begun []time.Time
	err := o.conn.QueryRow(ctx, writeProblemsQuery, applicationName).Scan(&everywhere, &names, &pids, &begun)
	if err != nil {
		o.drop()
		return out, fmt.Errorf("could not check whether clients can write: %w", err)
	}
	if everywhere != nil && conf.SameValue(everywhere.Value, "on", "bool", "") {
		remedy := "unless the member's own file sets it, run: pghactl edit-config -p default_transaction_read_only=off"
		if filepath.Base(everywhere.File) == "postgresql.auto.conf" {
			remedy = problem.InPsql + "ALTER SYSTEM RESET default_transaction_read_only; SELECT pg_reload_conf();"
		}
		out.Writes = append(out.Writes, problem.New(problem.ReadOnlyDefault,
			"default_transaction_read_only is on, so writes fail unless a client overrides it").
			WithRemedy("%s", remedy))
	}
	n := 0
	for i := range pids {
		w := CommitWait{int(pids[i]), begun[i]}
		out.Waits = append(out.Waits, w)
		if slices.ContainsFunc(before, func(b CommitWait) bool { return b.PID == w.PID && b.Query.Equal(w.Query) }) {
			n++
		}
	}
	if n > 0 {
		out.Writes = append(out.Writes, problem.New(problem.CommitsBlocked,
			"%d commits wait for a standby that does not confirm them: synchronous_standby_names is %q", n, names).
			WithEffect("commits are blocked").WithRemedy("bring that standby back").
			WithField("waiting_commits", float64(n)))
	}
	return out, nil
}

// writeProblemsQuery reads settings from the files, because the agent's session overrides them. It scans
// pg_stat_activity only once, so that the PIDs and the start times describe the same commits.
const writeProblemsQuery = `SELECT
 (SELECT json_build_object('value', f.setting, 'file', f.sourcefile) FROM pg_file_settings f
   WHERE lower(f.name) = 'default_transaction_read_only' ORDER BY f.seqno DESC LIMIT 1),
 current_setting('synchronous_standby_names'), w.pids, w.begun
 FROM (SELECT coalesce(array_agg(a.pid), '{}') AS pids, coalesce(array_agg(a.query_start), '{}') AS begun
   FROM ` + busyProcesses + ` a
   WHERE a.wait_event = 'SyncRep' AND a.application_name <> $1 AND a.query_start IS NOT NULL) w`

// FullDisks returns a problem for each file system of the server that is full or read-only.
func (c *Checks) FullDisks() (out []problem.Problem) {
	dirs := []string{c.opt.DataDir, c.Data.Path("pg_wal")}
	spaces, _ := filepath.Glob(c.Data.Path("pg_tblspc", "*")) // the pattern is valid
	seen := map[uint64]bool{}
	for _, dir := range append(dirs, spaces...) {
		var st, beside unix.Stat_t
		if unix.Stat(dir, &st) != nil || seen[st.Dev] {
			continue
		}
		seen[st.Dev] = true
		p, found := checkWritable(dir)
		if !found {
			continue
		}
		if old, _ := c.Data.ListPreserved(); len(old) > 0 && unix.Stat(old[0].Path, &beside) == nil &&
			beside.Dev == st.Dev {
			p.Remedy += "; " + old[0].Path +
				" is preserved old data that PostgreSQL does not need, and can be moved away"
		}
		out = append(out, p)
	}
	return out
}

// checkWritable returns a problem if the file system of dir is known to be full or read-only.
func checkWritable(dir string) (p problem.Problem, found bool) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return p, false
	}
	free := int64(st.Bavail) * st.Bsize
	switch {
	case st.Flags&unix.ST_RDONLY != 0:
		return problem.New(problem.DiskReadOnly, "the file system of %s is read-only: no write succeeds", dir).
			WithRemedy("check the kernel log (dmesg); if this is the primary, run pghactl switchover"), true
	case st.Files > 0 && st.Ffree == 0:
		return problem.New(problem.DiskFull,
			"the file system of %s has no inodes left: PostgreSQL shuts down when it cannot create a file", dir).
			WithRemedy("delete small files there, but nothing in pg_wal").
			WithField("free_inodes", 0).WithField("free_bytes", float64(free)), true
	case free < minFreeSpace:
		return problem.New(problem.DiskFull,
			"the file system of %s is full (%d MB are free)", dir, free>>20).
			WithEffect("PostgreSQL shuts down when it needs a new WAL file").
			WithRemedy("free some space or enlarge the volume, but delete nothing in pg_wal").
			WithField("free_bytes", float64(free)), true
	}
	return p, false
}

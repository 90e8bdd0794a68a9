package postgres

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/postgres/conf"
)

// leastSpace is what PostgreSQL needs at once when a WAL file is full: the next one.
const leastSpace = 16 << 20

// Obstacles is what keeps clients of a primary from writing although it answers, in sentences.
type Obstacles struct {
	// Writes: nobody can write, or no commit ends.
	Writes []string
	// Else is what concerns some clients only.
	Else []string
	// Waits are the commits that wait for their standbys, for the next look.
	Waits []CommitWait
}

// CommitWait is one commit that waits.
type CommitWait struct {
	PID   int
	Query time.Time // start of the statement
}

// Obstacles looks for them. A commit counts as waiting if it did so at the look before already.
func (s *Server) Obstacles(ctx context.Context, before []CommitWait) (Obstacles, error) {
	out := Obstacles{Writes: s.FullDisks()}
	o := &s.obs
	if err := o.lock(ctx); err != nil {
		return out, err
	}
	defer o.unlock()
	if o.conn == nil {
		return out, ErrNotRunning
	}
	var everywhere, databases, old *string
	var names string
	var pids []int32
	var begun []time.Time
	err := o.conn.QueryRow(ctx, obstacleQuery, applicationName).Scan(&everywhere, &databases, &old, &names, &pids, &begun)
	if err != nil {
		o.drop()
		return out, fmt.Errorf("look for what keeps clients from writing: %w", err)
	}
	if everywhere != nil && conf.SameValue(*everywhere, "on", "bool", "") {
		out.Writes = append(out.Writes, "default_transaction_read_only is on: clients cannot write unless they ask for it: take it out of "+
			"postgresql.parameters (pghactl edit-config), or ALTER SYSTEM RESET default_transaction_read_only")
	}
	if old != nil {
		out.Writes = append(out.Writes, "PostgreSQL gives no more transaction numbers, so that no write succeeds, until the oldest ones are free: VACUUM in the database "+*old+
			", and look for old prepared transactions and replication slots")
	}
	if databases != nil {
		out.Else = append(out.Else, "default_transaction_read_only is on for the database "+*databases+
			": its clients cannot write unless they ask for it: ALTER DATABASE … RESET default_transaction_read_only")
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
		out.Writes = append(out.Writes, fmt.Sprintf("%d commits wait for a standby that does not confirm them: synchronous_standby_names is %q", n, names))
	}
	return out, nil
}

// obstacleQuery reads settings where they are written: the session that asks has its own. Who waits is read once: a second look
// would find others.
const obstacleQuery = `SELECT
 (SELECT f.setting FROM pg_file_settings f WHERE lower(f.name) = 'default_transaction_read_only' ORDER BY f.seqno DESC LIMIT 1),
 (SELECT string_agg(b.datname, ', ') FROM pg_db_role_setting d JOIN pg_database b ON b.oid = d.setdatabase, unnest(d.setconfig) c
   WHERE d.setrole = 0 AND c ~* '^default_transaction_read_only=(on|true|yes|1)$'),
 (SELECT b.datname FROM pg_database b WHERE greatest(age(b.datfrozenxid), mxid_age(b.datminmxid)) > 2144483000 LIMIT 1),
 current_setting('synchronous_standby_names'), w.pids, w.begun
 FROM (SELECT coalesce(array_agg(a.pid), '{}') AS pids, coalesce(array_agg(a.query_start), '{}') AS begun
   FROM pg_stat_activity a WHERE a.wait_event = 'SyncRep' AND a.application_name <> $1 AND a.query_start IS NOT NULL) w`

// FullDisks says which file systems of the server take no more data, in sentences.
func (s *Server) FullDisks() (out []string) {
	dirs := []string{s.opt.DataDir, s.Data.Path("pg_wal")}
	spaces, _ := filepath.Glob(s.Data.Path("pg_tblspc", "*")) // the pattern is ours
	seen := map[uint64]bool{}
	for _, dir := range append(dirs, spaces...) {
		var st, beside unix.Stat_t
		if unix.Stat(dir, &st) != nil || seen[st.Dev] {
			continue
		}
		seen[st.Dev] = true
		why := noSpaceToWrite(dir)
		if why == "" {
			continue
		}
		if old, _ := s.Data.ListPreserved(); len(old) > 0 && unix.Stat(old[0].Path, &beside) == nil && beside.Dev == st.Dev {
			why += ". " + old[0].Path + " is old data that PostgreSQL does not need: move it away"
		}
		out = append(out, why)
	}
	return out
}

// noSpaceToWrite says that nothing can be written to the file system of a directory; empty: it can, or that is not known.
func noSpaceToWrite(dir string) string {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return ""
	}
	free := int64(st.Bavail) * st.Bsize
	switch {
	case st.Flags&unix.ST_RDONLY != 0:
		return "the file system of " + dir + " is read-only: no write succeeds. The kernel's log says why (dmesg); pghactl switchover moves the primary"
	case st.Files > 0 && st.Ffree == 0:
		return "the file system of " + dir + " has no inodes left: PostgreSQL can make no file, and ends when it needs one. Delete small files there, but nothing in pg_wal"
	case free < leastSpace:
		return fmt.Sprintf("the file system of %s is full (%d MB are free): PostgreSQL ends when it needs a new WAL file. Free some space, but delete nothing in pg_wal, or enlarge the volume", dir, free>>20)
	}
	return ""
}

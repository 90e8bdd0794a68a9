package worker

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"time"

	"github.com/pgha/pgha/internal/base/wait"
)

// lockTimeout is shorter than the time after which the agent ends a stalled dump without a cause.
const lockTimeout = 10 * time.Minute

// blockedQuery returns a lockWait, or null, for a dump that has waited for the given milliseconds. It also ends that
// session, which would otherwise outlive pg_dump and keep its other locks.
const blockedQuery = `SELECT coalesce((SELECT json_build_object('relation', w.relation::regclass, 'holder', h.pid,
		'ended', pg_terminate_backend(w.pid))
	FROM pg_locks w JOIN pg_stat_activity a USING (pid)
	JOIN pg_locks h ON h.granted AND h.mode = 'AccessExclusiveLock' AND (h.database, h.relation) = (w.database, w.relation)
	WHERE a.application_name = 'pgha-dump' AND a.usename = session_user AND a.datname = current_database()
		AND w.waitstart < now() - interval '%d ms' LIMIT 1), 'null')`

// lockWait describes the lock that blocks a dump.
type lockWait struct {
	Relation string `json:"relation"`
	Holder   int    `json:"holder"` // zero for a prepared transaction
}

// dumpDatabase runs pg_dump. If that waits too long for a lock, the error names the relation and the holder. The option
// --lock-wait-timeout would name neither, and covers only tables.
func (j *job) dumpDatabase(ctx context.Context, out io.Writer, db database, options []string) error {
	timeout := cmp.Or(j.source.LockTimeout, lockTimeout)
	watching, cancel := context.WithCancel(ctx)
	found := make(chan *lockWait, 1)
	go func() {
		var lock *lockWait
		for lock == nil && wait.Sleep(watching, timeout/10) {
			// After a failure, the next poll tries again.
			_ = j.query(ctx, db.Name, fmt.Sprintf(blockedQuery, timeout.Milliseconds()), &lock)
		}
		found <- lock
	}()
	// The owner of a database can set a client_encoding that cannot represent its rows.
	err := j.runProgram(ctx, out, "pg_dump", db.Name, append(options, "--encoding="+db.Encoding)...)
	cancel()
	lock := <-found
	if err == nil || lock == nil {
		return err
	}
	remedy := fmt.Sprintf("end its holder with SELECT pg_terminate_backend(%d)", lock.Holder)
	switch {
	case j.server.Standby:
		remedy = "end the transaction that holds it on the primary"
	case lock.Holder == 0:
		remedy = "commit or roll back the prepared transaction that holds it; see pg_prepared_xacts"
	}
	return fmt.Errorf("timed out after %s waiting for a lock on %s; %s", timeout, lock.Relation, remedy)
}

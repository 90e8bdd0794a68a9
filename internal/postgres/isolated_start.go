package postgres

import (
	"context"
	"errors"
	"maps"
	"math"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// An isolated start finds out why a standby fails. It admits no client, replays the local WAL and shuts down. No
// session can interfere with the replay or write to the log, so that log is the only one that counts as evidence.

// IsolatedSocketDir is the socket directory of an isolated server, because PostgreSQL insists on a socket. The agent
// does not connect to a relative path, so it observes a server that is still starting.
const IsolatedSocketDir = "pg_stat_tmp"

// PrepareIsolatedStart returns the arguments that turn StartArgs into an isolated start. It returns nil if it has
// removed a cause instead, by creating the missing directory of a tablespace in the WAL. A delayed standby replays
// only until it is consistent, because it would serve no reads while it waits for the rest.
func (w *WALFiles) PrepareIsolatedStart(ctx context.Context, delayed bool) []string {
	target := "--recovery_target=immediate" // the failure precedes consistency if the WAL is unreadable
	pending, err := w.scanFromRedo(ctx)
	if err == nil && !delayed {
		target = "--recovery_target_lsn=" + pending.Last.String()
	}
	if w.createTablespaceDirs(pending.Tablespaces) {
		return nil
	}
	return append(noTargetArgs(),
		"--hot_standby=off", // otherwise a raised setting of the primary would pause the replay
		"--listen_addresses=", "--unix_socket_directories="+IsolatedSocketDir, "--unix_socket_permissions=0700",
		"--logging_collector=off", "--log_destination=stderr", "--log_line_prefix=", "--lc_messages=C",
		"--log_min_messages=warning", "--log_error_verbosity=default",
		target, "--recovery_target_inclusive=on", "--recovery_target_action=shutdown",
	)
}

// CreateTablespaceDirs creates the missing directories of the tablespaces that the local WAL adds. It logs failures.
func (w *WALFiles) CreateTablespaceDirs(ctx context.Context) {
	pending, _ := w.scanFromRedo(ctx) // the start reports unreadable WAL
	w.createTablespaceDirs(pending.Tablespaces)
}

// createTablespaceDirs creates the directories that are missing, and reports whether it has created any.
func (w *WALFiles) createTablespaceDirs(paths []string) (created bool) {
	for _, path := range paths {
		if _, err := os.Stat(path); !strings.HasPrefix(path, "/") || !errors.Is(err, os.ErrNotExist) {
			continue
		}
		if err := os.MkdirAll(path, 0o700); err != nil {
			w.log.Warn("could not create the directory for a tablespace that was added on the primary", zap.Error(err))
			continue
		}
		w.log.Warn("created the directory for a tablespace that was added on the primary", zap.String("path", path))
		created = true
	}
	return created
}

// scanFromRedo reads the local WAL that the next start replays.
func (w *WALFiles) scanFromRedo(ctx context.Context) (none wal.ScanResult, _ error) {
	c, err := w.Data.Control()
	if err != nil {
		return none, err
	}
	segments, err := wal.ListSegments(w.Data.Path("pg_wal"), c)
	if err != nil {
		return none, err
	}
	newest := slices.Max(append(slices.Collect(maps.Keys(segments.Files)), c.Timeline))
	history, err := w.TimelineHistory(newest)
	if err != nil {
		return none, err
	}
	r, err := w.readWAL(newest, history)
	if err != nil {
		return none, err
	}
	r.Interrupt = ctx.Err
	return r.Scan(c.Redo, c.Redo, math.MaxUint64)
}

// badDataMessage matches the messages of a server whose data directory is corrupt or lacks WAL. The postmaster prints
// the last one before it has set up logging.
var badDataMessage = regexp.MustCompile(`(?m)^(?:FATAL|PANIC|LOG):  (?:` +
	`could not locate (?:a valid|required) checkpoint record|invalid checkpoint record|requested timeline (\d+)|` +
	`incorrect checksum in control file|WAL ends before end of online backup|` +
	`(invalid page in block \d+ of relation "?[\w/]+"?)|could not find redo location|` +
	`could not \w+ file "[^"]*(?:pg_control|backup_label)|invalid data in file "backup_label|` +
	`backup_label contains data inconsistent|"[^"]*" is not a valid data directory)|` +
	`^but could not open file .*pg_control`)

// IsolatedFailure is like Failure for an isolated start. It returns nil if the server has replayed its WAL.
func (l StartLog) IsolatedFailure() *StartError {
	return isolatedFailure(tailOf(l.path, l.ends[l.path]), "see "+l.path)
}

func isolatedFailure(out, hint string) *StartError {
	// After the crash of a primary, the server is not consistent until it has read past its last record.
	if strings.Contains(out, "\nLOG:  shutdown at recovery target") ||
		strings.Contains(out, "\nFATAL:  requested recovery stop point is before consistent") {
		return nil
	}
	e := startFailure(out, hint)
	m := badDataMessage.FindStringSubmatch(out)
	if e.Class != ClassOther || m == nil {
		return e
	}
	e.Class, e.Hint = ClassData, "the data directory is corrupt or lacks required WAL and cannot be recovered"
	e.InvalidPage = m[2]
	if tl, err := strconv.ParseUint(m[1], 10, 32); err == nil {
		e.Timeline = pgstate.Timeline(tl)
		e.Hint = "that timeline branched off before this data"
	}
	return e
}

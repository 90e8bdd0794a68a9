package postgres

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/scaled"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/postgres/proc"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// Retry limits per file, modeled on PostgreSQL's archiver.
const (
	archiveTries   = 3
	archivePause   = time.Second
	archiveTimeout = 2 * scaled.Minute
)

// Unarchived returns the completed WAL files that a stopped primary has not archived.
func (ar *Archive) Unarchived() ([]string, error) {
	names, err := ar.readyToArchive()
	if err != nil || len(names) == 0 {
		return nil, err
	}
	c, err := ar.Data.Control()
	if err != nil {
		return nil, err
	}
	if c.State != wal.ShutDown && c.State != wal.ShuttingDown && c.State != wal.InProduction {
		return nil, nil // on a standby, these status files came with the base backup or are obsolete
	}
	return slices.DeleteFunc(names, ar.superseded(c.Timeline, pgstate.LSN(c.WALSegmentSize))), nil
}

var errNoArchive = errors.New("archive_mode is off")

// configuredArchiver returns the archive_command in the configuration files. It fails if the command is not set or
// archive_mode is off.
func (ar *Archive) configuredArchiver(ctx context.Context) (string, error) {
	mode, err := ar.config.offlineSetting(ctx, "archive_mode")
	if err != nil {
		return "", err
	}
	if mode == "off" {
		return "", errNoArchive
	}
	command, err := ar.config.offlineSetting(ctx, "archive_command")
	if err == nil && (command == "" || command == "(disabled)") {
		err = errors.New("archive_command is not set")
	}
	return command, err
}

// CanArchive returns an error if the running primary could not archive all its WAL, through its archiver and
// ArchiveAll. log is as for ArchiverProblem.
func (ar *Archive) CanArchive(ctx context.Context, log string) error {
	if _, err := ar.configuredArchiver(ctx); err != nil {
		return err
	}
	var a archiverStatus
	if err := ar.status.queryArchiver(ctx, &a); err != nil {
		return err
	}
	if !a.On {
		return errors.New("archive_mode is not in effect until PostgreSQL is restarted")
	}
	found, err := ar.ArchiverProblem(ctx, log)
	if len(found) > 0 {
		return errors.New(found[0].String())
	}
	return err
}

// ArchiveAll archives the remaining WAL of a primary that has shut down. If last is true, it includes the partly filled
// segment with the shutdown checkpoint. The server must never write to that segment again, so it is first turned into a
// standby.
func (ar *Archive) ArchiveAll(ctx context.Context, last bool) error {
	command, err := ar.configuredArchiver(ctx)
	if err != nil {
		return err
	}
	c, err := ar.Data.Control()
	if err != nil {
		return err
	}
	// With archiving enabled, PostgreSQL switches segments before the shutdown checkpoint. Without it, no file has been
	// marked as ready.
	name, fresh := c.CheckpointSegment()
	if !fresh {
		return errors.New("PostgreSQL was running with archive_mode off: restart it first")
	}
	if last {
		status := ar.statusPath(name)
		if err := ar.Data.WriteFile(status+owedSuffix, nil, ar.Data.FileMode()); err != nil {
			return err
		}
		if err := ar.config.WriteStandbySignal(); err != nil {
			return err
		}
		if err := os.Rename(status+owedSuffix, status+readySuffix); err != nil {
			return err
		}
	}
	names, err := ar.readyToArchive()
	if err != nil {
		return err
	}
	for _, name := range slices.DeleteFunc(names, ar.superseded(c.Timeline, pgstate.LSN(c.WALSegmentSize))) {
		if err := ar.archiveFile(ctx, command, name); err != nil {
			return err
		}
	}
	return nil
}

// ArchiveOwed archives the last segment on a standby if ArchiveAll was interrupted. The standby's archiver does so only
// with archive_mode=always.
func (ar *Archive) ArchiveOwed(ctx context.Context) error {
	c, err := ar.Data.Control()
	if err != nil {
		return err
	}
	name, fresh := c.CheckpointSegment()
	if !fresh {
		return nil
	}
	status := ar.statusPath(name)
	if err := os.Rename(status+owedSuffix, status+readySuffix); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if _, err := os.Lstat(status + readySuffix); err != nil {
		return nil //nolint:nilerr // no segment is pending
	}
	if mode, err := ar.config.offlineSetting(ctx, "archive_mode"); err != nil || mode == "always" {
		return err
	}
	command, err := ar.configuredArchiver(ctx)
	if err != nil {
		return err
	}
	return ar.archiveFile(ctx, command, name)
}

// archiveFile archives one file, with retries, and marks it as done, as the archiver would.
func (ar *Archive) archiveFile(ctx context.Context, command, name string) (err error) {
	for try := range archiveTries {
		if try > 0 {
			if err := wait.For(ctx, archivePause); err != nil {
				return err
			}
		}
		if err = ar.archiveOnce(ctx, command, name); err == nil {
			return ar.markDone(name)
		}
	}
	return fmt.Errorf("%s: %w", name, err)
}

// archiveSynchronously turns off pgBackRest's asynchronous mode, which archives the files that are marked as ready,
// and no others.
const archiveSynchronously = "PGBACKREST_ARCHIVE_ASYNC=n"

// archiveOnce runs the command for a file, whose path is relative to pg_wal.
func (ar *Archive) archiveOnce(ctx context.Context, command, path string) error {
	line := strings.NewReplacer("%%", "%", "%p", "pg_wal/"+path, "%f", filepath.Base(path)).Replace(command)
	var env []string
	if !ar.archiver(command).spools {
		env = []string{archiveSynchronously}
	}
	ctx, cancel := context.WithTimeout(ctx, archiveTimeout)
	defer cancel()
	return ar.runner.RunScript(ctx, proc.Cmd{
		Name: "archive_command", Path: "/bin/sh", Args: []string{"-c", line}, Dir: ar.opt.DataDir, Env: env,
	})
}

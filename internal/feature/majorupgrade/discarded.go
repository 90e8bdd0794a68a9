package majorupgrade

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres/proc"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// This file counts the commits that a revert has discarded. Clients can commit until the new version has shut down, and
// it never starts again, so only its files have the final number.

// discardedPath is the route of the new version's last leader that makes the Commits in the request final.
const discardedPath = "/pgha/upgrade/discarded"

// serveDiscarded can fail while a clone moves the discarded data to the preserved data.
func (u *Upgrader) serveDiscarded(r *http.Request, commits Commits) (Commits, error) {
	c := u.cluster()
	l := u.Local
	ctx := r.Context()
	if !c.Reverted() {
		return commits, errors.New("the last upgrade was not reverted")
	}
	p, err := findPrograms(ctx, l.current(ctx), c.Upgrade.From)
	if err != nil {
		return commits, err
	}
	if err = l.countFinal(ctx, p, l.pg.Data.Path(), c.Upgrade, &commits); err == nil {
		return commits, nil
	}
	preserved, listErr := l.pg.Data.ListPreserved()
	for _, data := range preserved {
		if err = l.countFinal(ctx, p, data.Path, c.Upgrade, &commits); err == nil {
			break
		}
	}
	return commits, errors.Join(err, listErr)
}

// countFinal completes commits from the data in dir. It fails unless that data ends at the shutdown checkpoint that the
// revert has recorded.
func (l *Local) countFinal(
	ctx context.Context, p programs, dir string, reverted election.Upgrade, commits *Commits,
) error {
	status, err := os.OpenRoot(filepath.Join(dir, "pg_xact")) // it remains valid if the data is moved
	if err != nil {
		return err
	}
	defer status.Close() //nolint:errcheck // it was only read
	var text strings.Builder
	stderr, err := l.runner.Run(ctx, proc.Cmd{
		Name: "pg_controldata", Path: p.path("pg_controldata"), Args: []string{dir}, Stdout: &text,
	})
	if err != nil {
		return err
	}
	field := func(label, format string, values ...any) error {
		_, rest, _ := strings.Cut(text.String(), label+":")
		_, err := fmt.Sscanf(rest, format, values...)
		return err
	}
	var epoch, xid, pageSize uint64
	control, err := wal.ParseControldata(text.String(), stderr)
	err = errors.Join(err, field("NextXID", "%d:%d", &epoch, &xid), field("Database block size", "%d", &pageSize))
	if err != nil {
		return fmt.Errorf("could not read the pg_control in %s: %w", dir, err)
	}
	end, err := wal.ShutdownCheckpointEnd(filepath.Join(dir, "pg_wal"), control)
	if err != nil || end != reverted.End || strconv.FormatUint(control.SystemID, 10) != reverted.OldSystemID {
		return errors.Join(fmt.Errorf("%s does not have the discarded data up to %s", dir, reverted.End), err)
	}
	commits.NextXID, commits.Final = epoch<<32|xid, true
	commits.Count, err = countCommitted(status.FS(), pageSize, commits.FirstXID, commits.NextXID)
	return err
}

// countCommitted returns how many transaction IDs from first and below next are committed according to pg_xact, or nil
// if VACUUM has removed the status of some.
func countCommitted(pgXact fs.FS, pageSize, first, next uint64) (count *int64, _ error) {
	const pagesPerFile, perByte, committed = 32, 4, 1
	if next-first >= 1<<31 { // the names of the files may have been used again
		return count, nil
	}
	var n int64
	for xid, perFile := first, pagesPerFile*pageSize*perByte; xid < next; {
		name, from := fmt.Sprintf("%04X", xid%(1<<32)/perFile), xid%perFile
		to := min(perFile, from+next-xid)
		bits, err := fs.ReadFile(pgXact, name)
		switch {
		case errors.Is(err, fs.ErrNotExist):
			return count, nil
		case err != nil:
			return nil, err
		case uint64(len(bits))*perByte < to:
			return nil, fmt.Errorf("pg_xact/%s is too short", name)
		}
		for i := from; i < to; i++ {
			if bits[i/perByte]>>(i%perByte*2)&3 == committed {
				n++
			}
		}
		xid += to - from
	}
	return &n, nil
}

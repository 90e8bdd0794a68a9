package postgres

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/postgres/conf"
	"github.com/pgha/pgha/internal/postgres/hba"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// The checks in this file run before a working server is stopped, to confirm that the next step can succeed. They
// change nothing, locally or on the source.

// slotReleaseTimeout is how long to wait for the slot of a just-stopped server to become inactive.
const slotReleaseTimeout = 3 * time.Second

// CanClone returns an error if a base backup of the source is known to fail or to be unusable here. streams is true if
// the local server streams from the source, so that its connection and slot will be free once it stops.
//
// Pass the returned Source to BaseBackup. If the source has no free slot, it names this member's existing slot.
func (cl *Cloner) CanClone(ctx context.Context, src Source, options []Option, streams bool) (Source, error) {
	major, err := cl.programMajor(ctx, "postgres")
	if err != nil {
		return src, err
	}
	if err := cl.checkBackupOptions(ctx, src, options); err != nil {
		return src, err
	}
	if err := cl.checkTargetDirs(ctx, src, cl.withLocalLayout(ctx, src, options)); err != nil {
		return src, err
	}
	// pg_basebackup needs two connections: one for the data and one for the WAL.
	conns, err := cl.sources.openReplicationConns(ctx, src, 2, streams)
	defer closeConns(conns)
	if err != nil {
		return src, err
	}
	there := 0
	_, _ = fmt.Sscan(conns[0].ParameterStatus("server_version"), &there) // "15.4 (Debian 15.4-1)"
	if there != major {
		return src, fmt.Errorf("%s runs PostgreSQL %d, but the local version is %d (%s), so a base backup could not "+
			"start: check postgresql.bin_dir", src, there, major, cl.bin("postgres"))
	}
	if src.Slot != "" || pgoptions.Has(options, "no-slot") {
		return src, nil
	}
	src.Slot, err = cl.sources.findSlot(ctx, conns[0], src, streams)
	return src, err
}

// checkBackupOptions has pg_basebackup validate its options. It rejects invalid ones before connecting, and the address
// given here cannot be reached.
func (cl *Cloner) checkBackupOptions(ctx context.Context, src Source, options []Option) error {
	args, err := cl.backupArgs(ctx, src, BackupOptions{Options: options}, "test")
	if err != nil {
		return err
	}
	nowhere := filepath.Join(cl.opt.StateDir, "nowhere")
	// Socket paths have a length limit, so use a short one.
	source, err := conf.RenderConnInfo(map[string]string{
		"host": "/nonexistent", "port": "1", "user": "nobody", "dbname": "replication",
	})
	if err != nil {
		return err
	}
	args = append(args, "--pgdata="+nowhere, "--dbname="+source)
	_, err = cl.runner.Run(ctx, proc.Cmd{Name: "pg_basebackup", Path: cl.bin("pg_basebackup"), Args: args})
	if h, ok := errors.AsType[*proc.ExitError](err); ok && h.Kind == proc.FailureUnreachable {
		return nil
	}
	if err == nil {
		return errors.New(
			"pg_basebackup unexpectedly succeeded without a server: check postgresql.bin_dir and bin_name",
		)
	}
	return fmt.Errorf("%w: check postgresql.basebackup", err)
}

func closeConns(conns []*pgconn.PgConn) {
	ctx, cancel := context.WithTimeout(context.Background(), 200*time.Millisecond)
	defer cancel()
	for _, c := range conns {
		_ = c.Close(ctx)
	}
}

// checkTargetDirs checks the directories that a base backup would fill. pg_basebackup refuses any content, and only
// this server's files will be removed first.
func (cl *Cloner) checkTargetDirs(ctx context.Context, src Source, options []Option) error {
	if err := cl.Data.CheckReplaceable(); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	ours, begun := []string{cl.opt.DataDir}, cl.partialTablespaces()
	links, err := cl.Data.Links()
	if err != nil {
		return err
	}
	for _, l := range links {
		ours = append(ours, l.Target)
	}
	if err := checkTargetDir(resolveLinks(cl.opt.DataDir), true); err != nil {
		return fmt.Errorf("the base backup cannot use directory %s: %w", cl.opt.DataDir, err)
	}
	spaces, _ := cl.sourceTablespaces(ctx, src) // the base backup uses a different role and may still succeed
	for _, t := range cl.targets(spaces, options) {
		// Compare inodes, because symbolic links give a directory several paths.
		own := slices.ContainsFunc(ours, func(our string) bool { return sameFile(our, t.Path) })
		own = own || slices.Contains(begun, t.Path)
		if !own {
			if own, err = cl.isOrphan(ctx, src, t); err != nil {
				return err
			}
		}
		if err := checkTargetDir(resolveLinks(t.Path), own); err != nil {
			return fmt.Errorf("the base backup cannot use directory %s: %w", t.Path, err)
		}
	}
	return nil
}

// checkTargetDir returns an error if dir cannot be created or written. If ours is true, its contents will be removed
// first.
func checkTargetDir(dir string, ours bool) error {
	entries, err := os.ReadDir(dir)
	for at := dir; errors.Is(err, fs.ErrNotExist); {
		at = filepath.Dir(at)
		if at == "/" || unix.Access(at, unix.F_OK) == nil {
			dir, err = at, nil
		}
	}
	switch {
	case err != nil:
		return err
	case len(entries) > 0 && !ours:
		return fmt.Errorf(
			"it contains %q, which does not belong to this server: move it or configure a different location",
			entries[0].Name(),
		)
	}
	if err := unix.Access(dir, unix.W_OK|unix.X_OK); err != nil {
		return fmt.Errorf("%s is not writable: %w", dir, err)
	}
	return nil
}

// CanStart returns an error if the running server is known to be unable to restart with the current binaries and files.
func (c *Checks) CanStart(ctx context.Context) error {
	major, err := c.MatchingMajor(ctx)
	if err != nil {
		return err
	}
	return errors.Join(c.canListen(ctx), c.tryStart(ctx, major), c.canLoadRules(ctx))
}

// canLoadRules tests a pg_hba.conf that the operator maintains, or that names other files. A start replaces any other.
func (c *Checks) canLoadRules(ctx context.Context) error {
	path, f, err := c.RuleFileInPlace(false)
	c.config.files.Lock()
	_, managed := c.config.written[path]
	c.config.files.Unlock()
	if managed && !f.DependsOnHost() {
		return nil
	}
	if err != nil {
		return err
	}
	checker := c.RuleChecker()
	checker.ConfigDir = filepath.Dir(path)
	if rejection, ok := errors.AsType[*hba.Rejection](checker.Check(ctx, f)); ok {
		return fmt.Errorf("%s, line %d: %w", path, rejection.Accepted+1, rejection)
	}
	return nil
}

// tryStart runs the early part of startup: the server reads its configuration, loads libraries and certificates, and
// computes its shared memory size. The trial uses a directory of symbolic links, so it does not disturb the running
// server.
func (c *Checks) tryStart(ctx context.Context, major int) error {
	trial := filepath.Join(c.opt.StateDir, "trial")
	if err := errors.Join(os.RemoveAll(trial), c.Data.EnsureDir(trial)); err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(trial) }()
	entries, err := os.ReadDir(c.opt.DataDir)
	if err != nil {
		return err
	}
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), "postmaster.") {
			continue
		}
		if err := os.Symlink(c.Data.Path(e.Name()), filepath.Join(trial, e.Name())); err != nil {
			return err
		}
	}
	parameter := "shared_memory_size"
	if major < 15 {
		parameter = "config_file" // older versions offer no query that loads the libraries
	}
	_, args, env := c.config.StartArgs()
	args = append(args, "--data_directory="+trial, "--log_destination=stderr", "--log_min_messages=log", "-C",
		parameter)
	out, err := c.runner.Run(ctx, proc.Cmd{Name: "postgres", Path: c.bin("postgres"), Args: args, Env: env})
	if h, ok := errors.AsType[*proc.ExitError](err); ok {
		return startFailure(h.Output, "")
	}
	if err != nil || major < 15 {
		return err
	}
	out = strings.TrimSpace(out)
	megabytes, err := strconv.Atoi(out[strings.LastIndexByte(out, '\n')+1:])
	if err != nil {
		return nil // a library printed something, so the size is unknown
	}
	return canMap(megabytes)
}

// canMap checks that the kernel grants the shared memory that the server needs, without touching the pages.
func canMap(megabytes int) error {
	if mode, err := fsutil.ReadSmall("/proc/sys/vm/overcommit_memory", fsutil.SmallFileMax); err != nil ||
		strings.TrimSpace(string(mode)) == "2" {
		return nil //nolint:nilerr // the running server's memory would count twice
	}
	b, err := unix.Mmap(-1, 0, megabytes<<20, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED|unix.MAP_ANONYMOUS)
	if err != nil {
		return fmt.Errorf("PostgreSQL would need %d MB of shared memory, which the kernel refuses (%w): lower "+
			"shared_buffers or max_connections", megabytes, err)
	}
	return unix.Munmap(b)
}

// canListen tests the listen addresses of the next start. If the port is that of the running server, only the addresses
// are tested. PostgreSQL starts if it can bind at least one.
func (c *Checks) canListen(ctx context.Context) error {
	_, now := c.ListensOn()
	port := strconv.Itoa(c.now.Load().Port)
	if now == port {
		port = "0"
	}
	var errs []error
	for host := range strings.SplitSeq(c.now.Load().ListenAddresses, ",") {
		host = strings.TrimSpace(host)
		if host == "*" {
			host = ""
		}
		var lc net.ListenConfig
		l, err := lc.Listen(ctx, "tcp", net.JoinHostPort(host, port))
		if err == nil {
			return l.Close()
		}
		errs = append(errs, err)
	}
	return fmt.Errorf("PostgreSQL could not listen on any address in postgresql.listen: %w", errors.Join(errs...))
}

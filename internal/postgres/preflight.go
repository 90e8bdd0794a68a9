package postgres

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres/conf"
	"github.com/pgha/pgha/internal/postgres/datadir"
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
func (s *Server) CanClone(ctx context.Context, src Source, options []Option, streams bool) (Source, error) {
	major, err := s.programMajor(ctx, "postgres")
	if err != nil {
		return src, err
	}
	if err := s.checkBackupOptions(ctx, src, options); err != nil {
		return src, err
	}
	if err := s.checkTargetDirs(ctx, src, s.withLocalLayout(ctx, src, options)); err != nil {
		return src, err
	}
	// pg_basebackup needs two connections: one for the data and one for the WAL.
	conns, err := s.openReplicationConns(ctx, src, 2, streams)
	defer closeConns(conns)
	if err != nil {
		return src, err
	}
	there := 0
	_, _ = fmt.Sscan(conns[0].ParameterStatus("server_version"), &there) // "15.4 (Debian 15.4-1)"
	if there != major {
		return src, fmt.Errorf("%s runs PostgreSQL %d, but the local version is %d (%s), so a base backup could not "+
			"start: check postgresql.bin_dir", src, there, major, s.bin("postgres"))
	}
	if src.Slot != "" || pgoptions.Has(options, "no-slot") {
		return src, nil
	}
	src.Slot, err = s.findSlot(ctx, conns[0], src, streams)
	return src, err
}

// CanStream returns an error if the local server could not stream from src, which may still be a standby.
func (s *Server) CanStream(ctx context.Context, src Source, slots bool) error {
	conns, err := s.openReplicationConns(ctx, src, 1, false)
	defer closeConns(conns)
	if err != nil || !slots {
		return err
	}
	_, err = s.findSlot(ctx, conns[0], src, true)
	return err
}

// checkBackupOptions has pg_basebackup validate its options. It rejects invalid ones before connecting, and the address
// given here cannot be reached.
func (s *Server) checkBackupOptions(ctx context.Context, src Source, options []Option) error {
	args, err := s.backupArgs(ctx, src, BackupOptions{Options: options}, "test")
	if err != nil {
		return err
	}
	nowhere := filepath.Join(s.opt.StateDir, "nowhere")
	// Socket paths have a length limit, so use a short one.
	source, err := conf.RenderConnInfo(map[string]string{
		"host": "/nonexistent", "port": "1", "user": "nobody", "dbname": "replication",
	})
	if err != nil {
		return err
	}
	args = append(args, "--pgdata="+nowhere, "--dbname="+source)
	_, err = s.runner.Run(ctx, proc.Cmd{Name: "pg_basebackup", Path: s.bin("pg_basebackup"), Args: args})
	if h, ok := errors.AsType[*proc.ExitError](err); ok && h.Kind == proc.FailureUnreachable {
		return nil
	}
	if err == nil {
		return errors.New("pg_basebackup unexpectedly succeeded without a server: check postgresql.bin_dir and bin_name")
	}
	return fmt.Errorf("%w: check postgresql.basebackup", err)
}

// openReplicationConns opens need simultaneous replication connections. If streams is true, one fewer is enough,
// because the local server will release its connection.
func (s *Server) openReplicationConns(
	ctx context.Context, src Source, need int, streams bool,
) (conns []*pgconn.PgConn, err error) {
	for range need {
		conn, err := s.connectReplication(ctx, src)
		if err != nil {
			kind, hint := proc.Diagnose(err.Error())
			if streams && len(conns) == need-1 && len(conns) > 0 &&
				(kind == proc.FailureTooManySenders || kind == proc.FailureTooManyConnections) {
				return conns, nil
			}
			return conns, replicationError(src, err, kind, hint)
		}
		conns = append(conns, conn)
	}
	return conns, nil
}

func closeConns(conns []*pgconn.PgConn) {
	ctx, cancel := context.WithTimeout(context.Background(), 200*time.Millisecond)
	defer cancel()
	for _, c := range conns {
		_ = c.Close(ctx)
	}
}

func replicationError(src Source, err error, kind proc.FailureKind, hint string) error {
	return &proc.ExitError{
		Program: "could not replicate from " + src.String(), Status: strings.Join(strings.Fields(err.Error()), " "),
		Kind: kind, Hint: hint,
	}
}

// findSlot returns "" if a new slot can be created on the source, which it tests with a temporary slot. Otherwise it
// returns this member's existing slot. If streams is true, that slot may be in use by the local server.
func (s *Server) findSlot(ctx context.Context, conn *pgconn.PgConn, src Source, streams bool) (string, error) {
	trial := fmt.Sprintf("pgha_trial_%d", conn.PID())
	_, err := conn.Exec(ctx, "CREATE_REPLICATION_SLOT "+trial+" TEMPORARY PHYSICAL").ReadAll()
	if err == nil {
		_, err = conn.Exec(ctx, "DROP_REPLICATION_SLOT "+trial).ReadAll()
		return "", err
	}
	kind, hint := proc.Diagnose(err.Error())
	if kind != proc.FailureSlot {
		return "", replicationError(src, err, kind, hint)
	}
	own := election.SlotName(s.opt.Name)
	wctx, cancel := context.WithTimeout(ctx, slotReleaseTimeout)
	defer cancel()
	for {
		all, _ := s.sourceSlots(wctx, src) // empty if the query fails
		names, usable := make([]string, 0, len(all)), false
		for _, sl := range all {
			names = append(names, sl.Name)
			if sl.Name == own && sl.Physical && sl.WALStatus != "lost" {
				if !sl.Active || streams {
					return own, nil
				}
				usable = true
			}
		}
		if !usable || pause(wctx, 50*time.Millisecond) != nil {
			return "", replicationError(src, fmt.Errorf("%w (%s)", err, strings.Join(names, ", ")), kind, hint)
		}
	}
}

func (s *Server) sourceSlots(ctx context.Context, src Source) ([]Slot, error) {
	conn, err := s.connectSource(ctx, src)
	if err != nil {
		return nil, err
	}
	defer closeConn(conn)
	return readSlots(ctx, conn)
}

// checkTargetDirs checks the directories that a base backup would fill. pg_basebackup refuses any content, and only
// this server's files will be removed first.
func (s *Server) checkTargetDirs(ctx context.Context, src Source, options []Option) error {
	if err := s.Data.CheckReplaceable(); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	ours, begun := []string{s.opt.DataDir}, s.partialTablespaces()
	links, err := s.Data.Links()
	if err != nil {
		return err
	}
	for _, l := range links {
		ours = append(ours, l.Target)
	}
	if err := checkTargetDir(resolveLinks(s.opt.DataDir), true); err != nil {
		return fmt.Errorf("the base backup cannot use directory %s: %w", s.opt.DataDir, err)
	}
	spaces, _ := s.sourceTablespaces(ctx, src) // the base backup uses a different role and may still succeed
	for _, t := range s.targets(spaces, options) {
		// Compare inodes, because symbolic links give a directory several paths.
		own := slices.ContainsFunc(ours, func(our string) bool { return sameFile(our, t.Path) })
		if own = own || slices.Contains(begun, t.Path); !own {
			if own, err = s.isOrphan(ctx, src, t); err != nil {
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
		if at = filepath.Dir(at); at == "/" || unix.Access(at, unix.F_OK) == nil {
			dir, err = at, nil
		}
	}
	switch {
	case err != nil:
		return err
	case len(entries) > 0 && !ours:
		return fmt.Errorf("it contains %q, which does not belong to this server: move it or configure a different location",
			entries[0].Name())
	}
	if err := unix.Access(dir, unix.W_OK|unix.X_OK); err != nil {
		return fmt.Errorf("%s is not writable: %w", dir, err)
	}
	return nil
}

// CanRewind returns an error if pg_rewind could not run against src, or if the result could not stream from it.
func (s *Server) CanRewind(ctx context.Context, src Source, slots bool) error {
	if _, err := exec.LookPath(s.bin("pg_rewind")); err != nil {
		return err
	}
	if _, err := s.MatchingMajor(ctx); err != nil {
		return err
	}
	conn, err := s.connectSource(ctx, src)
	if err != nil {
		kind, hint := proc.Diagnose(err.Error())
		return replicationError(src, err, kind, hint)
	}
	defer closeConn(conn)
	if missing := missingPrivileges(ctx, conn); len(missing) > 0 {
		err := errors.New("permission denied for function " + strings.Join(missing, ", "))
		kind, hint := proc.Diagnose(err.Error())
		return replicationError(src, err, kind, hint)
	}
	return s.CanStream(ctx, src, slots)
}

// Program returns the path of a PostgreSQL program, or its name if it is searched in PATH.
func (s *Server) Program(name string) string { return s.bin(name) }

// CanStart returns an error if the running server is known to be unable to restart with the current binaries and files.
func (s *Server) CanStart(ctx context.Context) error {
	major, err := s.MatchingMajor(ctx)
	if err != nil {
		return err
	}
	return errors.Join(s.canListen(ctx), s.tryStart(ctx, major))
}

// MatchingMajor returns the major version of the binaries, and an error if it differs from that of the data. The
// binaries may have been replaced since the server started.
func (s *Server) MatchingMajor(ctx context.Context) (int, error) {
	data, err := s.Data.MajorVersion()
	if err != nil {
		return 0, err
	}
	major, err := s.programMajor(ctx, "postgres")
	if err == nil && major != data {
		err = fmt.Errorf("%w: it requires PostgreSQL %d, but %s is version %d: point postgresql.bin_dir at version "+
			"%d, or run pg_upgrade",
			datadir.ErrWrongState, data, s.bin("postgres"), major, data)
	}
	return major, err
}

// tryStart runs the early part of startup: the server reads its configuration, loads libraries and certificates, and
// computes its shared memory size. The trial uses a directory of symbolic links, so it does not disturb the running
// server.
func (s *Server) tryStart(ctx context.Context, major int) error {
	trial := filepath.Join(s.opt.StateDir, "trial")
	if err := errors.Join(os.RemoveAll(trial), s.Data.EnsureDir(trial)); err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(trial) }()
	entries, err := os.ReadDir(s.opt.DataDir)
	if err != nil {
		return err
	}
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), "postmaster.") {
			continue
		}
		if err := os.Symlink(s.Data.Path(e.Name()), filepath.Join(trial, e.Name())); err != nil {
			return err
		}
	}
	parameter := "shared_memory_size"
	if major < 15 {
		parameter = "config_file" // older versions offer no query that loads the libraries
	}
	_, args, env := s.StartArgs()
	args = append(args, "--data_directory="+trial, "--log_destination=stderr", "--log_min_messages=log", "-C", parameter)
	out, err := s.runner.Run(ctx, proc.Cmd{Name: "postgres", Path: s.bin("postgres"), Args: args, Env: env})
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
func (s *Server) canListen(ctx context.Context) error {
	_, now := s.ListensOn()
	port := strconv.Itoa(s.now.Load().Port)
	if now == port {
		port = "0"
	}
	var errs []error
	for host := range strings.SplitSeq(s.now.Load().ListenAddresses, ",") {
		if host = strings.TrimSpace(host); host == "*" {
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

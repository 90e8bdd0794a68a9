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

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/pgoptions"
	"github.com/pgha/pgha/internal/postgres/conf"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/fsutil"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// What stands here is asked before a server that works is stopped: could that be done which is to come after? It changes
// nothing, neither here nor at the source.

// slotPatience is how long the slot of a server that was just stopped may take to become free.
const slotPatience = 3 * time.Second

// CanCopy says why no copy of the source could be made or used here; nil: nothing that can be known speaks against it.
// Streams: the local server streams from the source, and its connection and its slot there are free once it is down.
//
// The source that it returns is to be given to BaseBackup: where no other slot is free it names the member's own.
func (s *Server) CanCopy(ctx context.Context, src Source, options []Option, streams bool) (Source, error) {
	major, err := s.programMajor(ctx, "postgres")
	if err != nil {
		return src, err
	}
	if err := s.tryBackupOptions(ctx, src, options); err != nil {
		return src, err
	}
	if err := s.canFill(ctx, src, s.placed(ctx, src, options)); err != nil {
		return src, err
	}
	// pg_basebackup takes two connections at a time: for the data, and for the WAL that is written meanwhile.
	seats, err := s.takeSeats(ctx, src, 2, streams)
	defer closeSeats(seats)
	if err != nil {
		return src, err
	}
	there := 0
	_, _ = fmt.Sscan(seats[0].ParameterStatus("server_version"), &there) // "15.4 (Debian 15.4-1)"
	if there != major {
		return src, fmt.Errorf("%s runs PostgreSQL %d, the programs here are of %d (%s): a copy would not start: see postgresql.bin_dir", src, there, major, s.bin("postgres"))
	}
	if src.Slot != "" || pgoptions.Has(options, "no-slot") {
		return src, nil
	}
	src.Slot, err = s.slotAt(ctx, seats[0], src, streams)
	return src, err
}

// CanStream says why the local server could not stream from a source, which may still be a standby; nil: it could.
func (s *Server) CanStream(ctx context.Context, src Source, slots bool) error {
	seats, err := s.takeSeats(ctx, src, 1, false)
	defer closeSeats(seats)
	if err != nil || !slots {
		return err
	}
	_, err = s.slotAt(ctx, seats[0], src, true)
	return err
}

// tryBackupOptions has pg_basebackup itself read its options: it refuses a wrong one before it connects, which it is given
// no chance to.
func (s *Server) tryBackupOptions(ctx context.Context, src Source, options []Option) error {
	args, err := s.backupArgs(ctx, src, BackupOptions{Options: options}, "test")
	if err != nil {
		return err
	}
	nowhere := filepath.Join(s.opt.StateDir, "nowhere")
	// The path of a socket may not be long.
	source, err := conf.RenderConnInfo(map[string]string{"host": "/nonexistent", "port": "1", "user": "nobody", "dbname": "replication"})
	if err != nil {
		return err
	}
	args = append(args, "--pgdata="+nowhere, "--dbname="+source)
	_, err = s.runner.Run(ctx, proc.Cmd{Name: "pg_basebackup", Path: s.bin("pg_basebackup"), Args: args})
	if h, ok := errors.AsType[*proc.ExitError](err); ok && h.Kind == proc.FailureUnreachable {
		return nil
	}
	if err == nil {
		return errors.New("pg_basebackup: it does nothing with its options: is it another program?")
	}
	return fmt.Errorf("%w: see postgresql.basebackup", err)
}

// takeSeats opens as many replication connections as are needed at a time. mine: one more will be free.
func (s *Server) takeSeats(ctx context.Context, src Source, need int, mine bool) (seats []*pgconn.PgConn, err error) {
	for range need {
		conn, err := s.connectReplication(ctx, src)
		if err != nil {
			kind, hint := proc.Diagnose(err.Error())
			if mine && len(seats) == need-1 && len(seats) > 0 && (kind == proc.FailureTooManySenders || kind == proc.FailureTooManyConnections) {
				return seats, nil
			}
			return seats, notServed(src, err, kind, hint)
		}
		seats = append(seats, conn)
	}
	return seats, nil
}

func closeSeats(seats []*pgconn.PgConn) {
	ctx, cancel := context.WithTimeout(context.Background(), 200*time.Millisecond)
	defer cancel()
	for _, c := range seats {
		_ = c.Close(ctx)
	}
}

func notServed(src Source, err error, kind proc.FailureKind, hint string) error {
	return &proc.ExitError{Program: "replication from " + src.String(), Status: strings.Join(strings.Fields(err.Error()), " "), Kind: kind, Hint: hint}
}

// slotAt finds a slot at a source: empty if a new one can be made, as a trial shows, else the member's own. streams: that one
// may be in use, by the local server.
func (s *Server) slotAt(ctx context.Context, conn *pgconn.PgConn, src Source, streams bool) (string, error) {
	trial := fmt.Sprintf("pgha_trial_%d", conn.PID())
	_, err := conn.Exec(ctx, "CREATE_REPLICATION_SLOT "+trial+" TEMPORARY PHYSICAL").ReadAll()
	if err == nil {
		_, err = conn.Exec(ctx, "DROP_REPLICATION_SLOT "+trial).ReadAll()
		return "", err
	}
	kind, hint := proc.Diagnose(err.Error())
	if kind != proc.FailureSlot {
		return "", notServed(src, err, kind, hint)
	}
	own := election.SlotName(s.opt.Name)
	wctx, cancel := context.WithTimeout(ctx, slotPatience)
	defer cancel()
	for {
		all, _ := s.sourceSlots(wctx, src) // none, if that cannot be asked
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
			return "", notServed(src, fmt.Errorf("%w (%s)", err, strings.Join(names, ", ")), kind, hint)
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

// canFill looks at the directories that a copy fills: what is there now, other than this server's own, pg_basebackup refuses.
func (s *Server) canFill(ctx context.Context, src Source, options []Option) error {
	ours, begun := []string{s.opt.DataDir}, s.begunSpaces()
	links, err := s.Data.Links()
	if err != nil {
		return err
	}
	for _, l := range links {
		ours = append(ours, l.Target)
	}
	places := []string{s.opt.DataDir}
	for _, o := range options {
		if o.Name == "waldir" {
			places = append(places, o.Value)
		}
	}
	// Without this login the copy may go well all the same: it needs another.
	if spaces, err := s.sourceSpaces(ctx, src); err == nil {
		for _, sp := range spaces {
			places = append(places, mapped(sp.Location, options))
		}
	}
	for _, dir := range places {
		// The same place has many names where a directory above it is a link.
		own := slices.ContainsFunc(ours, func(our string) bool { return sameFile(our, dir) })
		if err := fillable(resolveLinks(dir), own || slices.Contains(begun, dir)); err != nil {
			return fmt.Errorf("a copy needs the directory %s: %w", dir, err)
		}
	}
	return nil
}

// fillable says why a directory cannot be made, or written to. ours: what it holds goes before.
func fillable(dir string, ours bool) error {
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
		return fmt.Errorf("it holds %q, which is not this server's: move that away, or name another place", entries[0].Name())
	}
	if err := unix.Access(dir, unix.W_OK|unix.X_OK); err != nil {
		return fmt.Errorf("this user cannot write to %s: %w", dir, err)
	}
	return nil
}

// CanRewind says why pg_rewind could not bring the data back to a source's history, or the result not follow it; nil: it could.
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
		return notServed(src, err, kind, hint)
	}
	defer closeConn(conn)
	if missing := missingRights(ctx, conn); len(missing) > 0 {
		err := errors.New("permission denied for function " + strings.Join(missing, ", "))
		kind, hint := proc.Diagnose(err.Error())
		return notServed(src, err, kind, hint)
	}
	return s.CanStream(ctx, src, slots)
}

// CanStart says why the running server would not start again with the programs and files as they are now; nil: nothing that can
// be known speaks against it.
func (s *Server) CanStart(ctx context.Context) error {
	major, err := s.MatchingMajor(ctx)
	if err != nil {
		return err
	}
	return errors.Join(s.canListen(ctx), s.tryStart(ctx, major))
}

// MatchingMajor is the version of the data and of the programs, which may have been replaced since the server was started.
func (s *Server) MatchingMajor(ctx context.Context) (int, error) {
	data, err := s.Data.MajorVersion()
	if err != nil {
		return 0, err
	}
	major, err := s.programMajor(ctx, "postgres")
	if err == nil && major != data {
		err = fmt.Errorf("%w: it is of PostgreSQL %d, and %s is of %d: name the programs of %d in postgresql.bin_dir, or upgrade the data with pg_upgrade",
			datadir.ErrWrongState, data, s.bin("postgres"), major, data)
	}
	return major, err
}

// tryStart has the server do what comes before it takes memory and opens the data: it reads its files, loads libraries and
// certificates, and reckons its shared memory. The running one is not disturbed: the trial has a data directory of its own, of links.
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
	ask := "shared_memory_size"
	if major < 15 {
		ask = "config_file" // libraries are not loaded for that, nor is there anything else to ask
	}
	_, args, env := s.StartArgs()
	args = append(args, "--data_directory="+trial, "--log_destination=stderr", "--log_min_messages=log", "-C", ask)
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
		return nil // a library has said something: the size is not known
	}
	return canMap(megabytes)
}

// canMap asks the kernel for as much shared memory as the server will, and gives it back untouched.
func canMap(megabytes int) error {
	if mode, err := fsutil.ReadSmall("/proc/sys/vm/overcommit_memory", fsutil.SmallFileMax); err != nil || strings.TrimSpace(string(mode)) == "2" {
		return nil //nolint:nilerr // what the running server has would count twice
	}
	b, err := unix.Mmap(-1, 0, megabytes<<20, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED|unix.MAP_ANONYMOUS)
	if err != nil {
		return fmt.Errorf("the server would need %d MB of shared memory, which the kernel refuses (%w): see shared_buffers and max_connections", megabytes, err)
	}
	return unix.Munmap(b)
}

// canListen tries the addresses of the next start. On the port that the running server has only the addresses can be tried. A
// server starts if it gets one of them.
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
	return fmt.Errorf("the server could not listen (postgresql.listen): %w", errors.Join(errs...))
}

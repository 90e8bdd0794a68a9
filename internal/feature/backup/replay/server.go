// Package replay recovers a restored backup in a private PostgreSQL server. The server accepts connections only on a
// socket in a directory of its own, archives nothing and never runs in the member's data directory, so it needs no
// fence.
//
// The server runs as a standby and reads only the WAL that the repository's listing shows. A file that is listed but
// cannot be fetched is retried, so an error of the repository is never mistaken for the end of the WAL.
package replay

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/feature/backup/repo"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/conf"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/proc"
	"github.com/pgha/pgha/internal/postgres/wal"
)

const (
	pollInterval = 100 * time.Millisecond
	autoConf     = "postgresql.auto.conf"
	savedSuffix  = ".saved"
)

// Host describes the PostgreSQL installation of the member.
type Host struct {
	Runner proc.Runner
	// Postgres and Controldata are the paths of the server program and of pg_controldata.
	Postgres, Controldata string
	User, Database        string
	// Parameters are those of the member's server. The private server takes over the few that affect recovery.
	Parameters map[string]string
}

// Options describes one recovery.
type Options struct {
	Host
	// DataDir holds the restored files. RunDir receives the configuration and the socket, and must be private.
	DataDir, RunDir string
	RestoreCommand  string
	Catalog         repo.Catalog
	Target          repo.Target
	Selection       repo.Selection
	// Progress receives the bytes of WAL replayed so far. It must not block.
	Progress func(done, total int64)
	// FetchFailed is called when a listed file could not be fetched several times in a row. If it returns nil, the
	// server keeps trying.
	FetchFailed func(err error) error
}

// Server is a private server.
type Server struct {
	opt    Options
	output *output
	cancel context.CancelFunc
	exited chan struct{}
	conn   *pgx.Conn
	ranOut bool // replay has ended because no WAL is left
}

// Recover starts a server and returns when it has reached the target, or else the end of the listed WAL, which must
// pass CheckEnd. After a nil error the caller must call Close.
func Recover(ctx context.Context, o Options) (*Server, error) {
	s := &Server{opt: o}
	if err := s.prepare(); err != nil {
		return nil, fmt.Errorf("could not prepare the recovery: %w", err)
	}
	if err := s.replay(ctx); err != nil {
		return nil, err
	}
	return s, nil
}

// replay launches the server, and leaves it running only if it has reached the end.
func (s *Server) replay(ctx context.Context) error {
	for {
		err := s.launch(ctx)
		if err == nil {
			err = s.awaitEnd(ctx)
		}
		if err == nil {
			return nil
		}
		s.Close()
		if !errors.Is(err, errParameters) {
			return err
		}
	}
}

func (s *Server) data(name string) string { return filepath.Join(s.opt.DataDir, name) }
func (s *Server) run(name string) string  { return filepath.Join(s.opt.RunDir, name) }

func (s *Server) control() (wal.ControlData, error) {
	return s.opt.Runner.ReadControl(s.opt.Controldata, s.opt.DataDir)
}

// prepare writes the files that do not change between launches.
func (s *Server) prepare() error {
	if err := os.Rename(s.data(autoConf), s.data(autoConf+savedSuffix)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	var listed strings.Builder
	for tl := range s.opt.Catalog.Histories {
		fmt.Fprintf(&listed, "%08X.history\n", uint32(tl))
	}
	size := s.opt.Catalog.SegmentSize
	for _, g := range s.opt.Catalog.Segments {
		if uint64(g.Start)+size > uint64(s.opt.Selection.Backup.StartLSN) && g.Start < s.opt.Selection.EndLSN {
			listed.WriteString(wal.FileName(g.Timeline, uint64(g.Start), size) + "\n")
		}
	}
	return errors.Join(
		os.MkdirAll(s.opt.RunDir, 0o700),
		os.WriteFile(s.run("listed"), []byte(listed.String()), 0o600),
		os.WriteFile(s.run("pg_hba.conf"), []byte("local all all trust\n"), 0o600),
		os.WriteFile(s.run("pg_ident.conf"), nil, 0o600),
		os.WriteFile(s.data("standby.signal"), nil, 0o600),
	)
}

// restoreCommand retries a listed file until it arrives or the postmaster is gone. PostgreSQL would fall back to the
// segment of an older timeline, which may contain diverged WAL.
func (s *Server) restoreCommand() string {
	list := "'" + strings.NewReplacer("'", `'\''`, "%", "%%").Replace(s.run("listed")) + "'"
	return fmt.Sprintf(`grep -qxF %%f %[1]s || exit 1; until %[2]s; do echo "%[3]s%%f"; sleep 1; `+
		`kill -0 "$(head -n 1 postmaster.pid)" || exit 1; done; echo "%[4]s%%f"`,
		list, s.opt.RestoreCommand, failedPrefix, fetchedPrefix)
}

func (s *Server) settings() (map[string]string, error) {
	settings := map[string]string{
		"listen_addresses": "", "port": "5432", "unix_socket_directories": s.opt.RunDir,
		"hba_file": s.run("pg_hba.conf"), "ident_file": s.run("pg_ident.conf"),
		"hot_standby": "on", "lc_messages": "C", "log_line_prefix": serverPrefix, "restart_after_crash": "off",
		"dynamic_shared_memory_type": "mmap", "huge_pages": "off", "recovery_init_sync_method": "syncfs",
		// After a promotion, the history file must wait for the real server's archiver, and no worker may write.
		"archive_mode": "on", "archive_command": "", "max_logical_replication_workers": "0", "autovacuum": "off",
		"cron.launch_active_jobs": "off", "timescaledb.max_background_workers": "0",
		"restore_command": s.restoreCommand(), "wal_retrieve_retry_interval": "500ms",
		"recovery_target_timeline": fmt.Sprint(uint32(s.opt.Selection.Timeline)), "recovery_target_action": "pause",
	}
	for _, name := range []string{"shared_preload_libraries", "wal_level", "wal_log_hints", "track_commit_timestamp"} {
		if value := s.opt.Parameters[name]; value != "" {
			settings[name] = value
		}
	}
	switch t := s.opt.Target; {
	case !t.Time.IsZero():
		settings["recovery_target_time"] = t.Time.UTC().Format("2006-01-02 15:04:05.999999-07")
	case t.LSN != 0:
		settings["recovery_target_lsn"] = t.LSN.String()
	case t.XID != "":
		settings["recovery_target_xid"] = t.XID
	case t.Name != "":
		settings["recovery_target_name"] = t.Name
	}
	control, err := s.control()
	for name, minimum := range control.StandbyMinimums() {
		settings[name] = strconv.Itoa(minimum)
	}
	return settings, err
}

func (s *Server) launch(ctx context.Context) error {
	settings, err := s.settings()
	if err != nil {
		return err
	}
	text, err := conf.RenderFile([]string{"Generated by pgha for a private server."}, conf.Sorted(settings))
	if err == nil {
		err = os.WriteFile(s.run("postgresql.conf"), []byte(text), 0o600)
	}
	if err != nil {
		return fmt.Errorf("could not configure the private server: %w", err)
	}
	// Close stops the server. The runner would request a smart shutdown, which waits for clients.
	ctx, s.cancel = context.WithCancel(context.WithoutCancel(ctx))
	out, exited := &output{outputState: outputState{fetches: map[string]int{}}}, make(chan struct{})
	s.output, s.exited = out, exited
	go func() {
		defer close(exited)
		_, err := s.opt.Runner.Run(ctx, proc.Cmd{
			Name: "postgres", Path: s.opt.Postgres, OnLine: out.add,
			Args: []string{"-D", s.opt.DataDir, "--config-file=" + s.run("postgresql.conf")},
		})
		out.exit(err)
	}()
	return nil
}

// Connect opens a session. Statements must qualify names outside pg_catalog with their schema.
func (s *Server) Connect(ctx context.Context, user, database string) (*pgx.Conn, error) {
	config, err := pgx.ParseConfig("sslmode=disable")
	if err != nil {
		return nil, err
	}
	config.Host = s.opt.RunDir
	config.Port = 5432
	config.User = user
	config.Database = database
	config.RuntimeParams["statement_timeout"], config.RuntimeParams["idle_session_timeout"] = "0", "0"
	return postgres.Connect(ctx, config)
}

// Promote ends the recovery and shuts the server down cleanly. DataDir then holds a primary on a new timeline.
func (s *Server) Promote(ctx context.Context) error {
	// PostgreSQL refuses a promotion before its target, which the WAL lacks if nothing was committed after that point.
	if s.ranOut && (!s.opt.Target.Time.IsZero() || s.opt.Target.LSN != 0) {
		s.Close()
		s.opt.Target = repo.Target{}
		if err := s.replay(ctx); err != nil {
			return err
		}
	}
	// PostgreSQL takes the first number without a history file, which must be above all timelines in the archive.
	for tl := s.opt.Selection.Timeline + 1; tl <= s.opt.Catalog.Newest(); tl++ {
		if _, archived := s.opt.Catalog.Histories[tl]; !archived {
			if err := postgres.WritePlaceholder(s.opt.DataDir, tl); err != nil {
				return err
			}
		}
	}
	for promoted := false; !promoted; {
		const query = "SELECT CASE WHEN pg_catalog.pg_is_in_recovery() THEN pg_catalog.pg_promote(true, 1) ELSE true END"
		if err := s.conn.QueryRow(ctx, query).Scan(&promoted); err != nil {
			return fmt.Errorf("could not end the recovery: %w", errors.Join(err, s.output.fatal()))
		}
	}
	s.signal(syscall.SIGINT)
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-s.exited:
	}
	if control, err := s.control(); err != nil || control.State != wal.ShutDown {
		return errors.Join(errors.New("the recovered server did not shut down cleanly"), err, s.output.fatal())
	}
	if err := os.Rename(s.data(autoConf+savedSuffix), s.data(autoConf)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// Close stops the server immediately and waits for it to exit.
func (s *Server) Close() {
	if s.exited == nil {
		return
	}
	if s.conn != nil {
		_ = s.conn.PgConn().Conn().Close() // the server is about to end the session anyway
		s.conn = nil
	}
	s.signal(syscall.SIGQUIT)
	s.cancel()
	<-s.exited
	_ = proc.KillAsync(s.opt.DataDir) // at worst, it fetches a few more files
}

func (s *Server) signal(sig syscall.Signal) {
	select {
	case <-s.exited:
		return
	default:
	}
	text, _ := fsutil.ReadSmall(s.data("postmaster.pid"), fsutil.SmallFileMax) // missing during startup and shutdown
	if pid := postmasterPID(string(text), s.opt.DataDir); pid != 0 {
		_ = syscall.Kill(pid, sig) // it may just have exited
	}
}

// postmasterPID returns the process ID in the text of a postmaster.pid, or zero unless it is that of a server in
// dataDir. A file from the backup would name another directory, and perhaps the member's own server.
func postmasterPID(text, dataDir string) int {
	if pm := datadir.ParsePIDFile(text); !pm.Single && pm.PID > 1 && pm.DataDir == dataDir {
		return pm.PID
	}
	return 0
}

package majorupgrade

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/lazy"
	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/base/procfs"
	"github.com/pgha/pgha/internal/base/safetext"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/conf"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/proc"
	"github.com/pgha/pgha/internal/postgres/wal"
)

const (
	// privatePort only names a socket in the workspace.
	privatePort = "50432"
	// stopTimeout limits the wait for the programs that an interrupted step has left behind.
	stopTimeout = 20 * time.Second
	// maxErrorText keeps an error within the limits of an operation's record.
	maxErrorText = 400
)

// workspace is a private directory with the old and the new data. Its servers listen only on a socket there.
type workspace struct {
	*Local
	dir string
}

func (w workspace) old() string { return filepath.Join(w.dir, "old") }
func (w workspace) new() string { return filepath.Join(w.dir, "new") }

func (w workspace) user() string { return w.pg.Options().Superuser.Username }

func (w workspace) run(ctx context.Context, p programs, name string, args ...string) error {
	return w.runCmd(ctx, p, proc.Cmd{Name: name, Args: args})
}

func (w workspace) runCmd(ctx context.Context, p programs, cmd proc.Cmd) error {
	cmd.Path, cmd.Dir = p.path(cmd.Name), w.dir
	output, err := w.runner.Run(ctx, cmd)
	if _, failed := errors.AsType[*proc.ExitError](err); failed {
		return fmt.Errorf("%s failed: %s", cmd.Name, condense(proc.LastLines(output, 3)))
	}
	return err
}

func condense(text string) string {
	return safetext.Truncate(strings.Join(strings.Fields(text), " "), maxErrorText)
}

// remove stops the workspace's programs and deletes it, unless it holds the member's data.
func (w workspace) remove(ctx context.Context) error {
	if exists(w.old()) {
		return fmt.Errorf("%s holds the data of an unfinished upgrade", w.old())
	}
	if err := w.stopPrograms(ctx); err != nil {
		return err
	}
	return fsutil.RemoveAll(w.dir)
}

// create makes an empty cluster of the new version, with the properties that pg_upgrade requires to be equal.
func (w workspace) create(ctx context.Context, to programs, c catalog) error {
	control, err := w.pg.Data.Control()
	if err != nil {
		return err
	}
	args := []string{
		"--pgdata=" + w.new(), "--username=" + w.user(), "--no-sync", "--auth=trust", "--encoding=" + c.encoding,
		"--locale=C", "--lc-collate=" + c.collate, "--lc-ctype=" + c.ctype,
		"--wal-segsize=" + strconv.Itoa(int(control.WALSegmentSize>>20)),
	}
	if control.DataChecksums {
		args = append(args, "--data-checksums")
	} else if to.Major >= 18 {
		args = append(args, "--no-data-checksums")
	}
	if w.pg.Data.FileMode()&0o040 != 0 {
		args = append(args, "--allow-group-access")
	}
	return fsutil.Sequence(
		func() error { return w.remove(ctx) },
		func() error { return w.pg.Data.EnsureDir(w.dir) },
		func() error {
			return os.WriteFile(filepath.Join(w.dir, "pg_hba.conf"), []byte("local all all trust\n"), 0o600)
		},
		func() error { return os.WriteFile(filepath.Join(w.dir, "pg_ident.conf"), nil, 0o600) },
		func() error { return w.run(ctx, to, "initdb", args...) },
		func() error { return w.configure(w.new(), to) },
	)
}

// control reads the pg_control of the new cluster.
func (w workspace) control(to programs) (wal.ControlData, error) {
	return w.runner.ReadControl(to.path("pg_controldata"), w.new())
}

// checkReadable fails unless pgha can read the pg_control and the WAL of the stopped new cluster, as a switchover does.
func (w workspace) checkReadable(to programs) error {
	control, err := w.control(to)
	if err == nil {
		_, err = wal.ShutdownCheckpointEnd(filepath.Join(w.new(), "pg_wal"), control)
	}
	return err
}

// configure gives the cluster in dir the member's configuration, so that it loads the same libraries and writes no WAL
// that the standbys would refuse. It overrides whatever reaches outside the workspace or could cancel pg_upgrade's
// work.
func (w workspace) configure(dir string, p programs) error {
	settings := map[string]string{
		"listen_addresses": "", "port": privatePort, "unix_socket_directories": w.dir, "ssl": "off",
		"hba_file": filepath.Join(w.dir, "pg_hba.conf"), "ident_file": filepath.Join(w.dir, "pg_ident.conf"),
		"external_pid_file": filepath.Join(w.dir, "pid"), "logging_collector": "off", "log_destination": "stderr",
		"log_statement": "none", "log_min_duration_statement": "-1", "lc_messages": "C",
		"archive_command": "", "synchronous_standby_names": "", "shared_buffers": "64MB", "huge_pages": "off",
		"statement_timeout": "0", "lock_timeout": "0", "idle_session_timeout": "0", "default_tablespace": "",
		"temp_tablespaces": "", "default_transaction_read_only": "off", "idle_in_transaction_session_timeout": "0",
	}
	if p.Major >= 15 {
		settings["archive_library"] = ""
	}
	if p.Major >= 17 {
		settings["transaction_timeout"], settings["synchronized_standby_slots"] = "0", ""
		settings["event_triggers"] = "off" // a login trigger could write to files that both versions share
	}
	if filepath.Base(w.dir) == rehearsalDir {
		// as in pg_upgrade
		settings["fsync"] = "off"
		settings["full_page_writes"] = "off"
		settings["synchronous_commit"] = "off"
		// a copied subscription must not consume the primary's changes
		settings["max_logical_replication_workers"] = "0"
		settings["max_worker_processes"], settings["wal_keep_size"] = "0", "0"
		if control, err := w.pg.Data.Control(); err == nil {
			settings["max_wal_size"] = fmt.Sprintf("%dMB", max(rehearsalWALSize, 2*int64(control.WALSegmentSize))>>20)
		}
	}
	if dir == w.new() {
		settings["archive_mode"] = "off"
	} else {
		settings["wal_keep_size"] = "1TB" // if the upgrade fails, the standbys and pg_rewind need this WAL
	}
	main, err := w.mainFile(dir, p.Major)
	overrides, err2 := conf.RenderFile(nil, conf.Sorted(settings))
	auto, err3 := os.ReadFile(w.pg.Data.Path("postgresql.auto.conf"))
	if errors.Is(err3, fs.ErrNotExist) {
		err3 = nil
	}
	if err := errors.Join(err, err2, err3); err != nil {
		return err
	}
	return errors.Join(
		os.MkdirAll(filepath.Join(dir, "pg_stat_tmp"), 0o700),
		os.WriteFile(filepath.Join(dir, "postgresql.conf"), []byte(main), 0o600),
		os.WriteFile(filepath.Join(dir, "postgresql.auto.conf"), append(auto, "\n"+overrides...), 0o600),
	)
}

// mainFile returns the member's generated postgresql.conf for use in another data directory.
func (w workspace) mainFile(dataDir string, major int) (string, error) {
	o := w.pg.Options()
	text, err := os.ReadFile(filepath.Join(o.ConfigDir, o.ConfigBaseName+".conf"))
	if err != nil {
		return "", err
	}
	settings, err := conf.ParseFile(string(text))
	if err != nil {
		return "", err
	}
	// The agent writes the first only for the versions that have it, and has tested the module only with the old one.
	settings = slices.DeleteFunc(settings, func(s conf.Setting) bool {
		return s.Name == "promote_trigger_file" || s.Value == w.pg.Data.StatePath(postgres.ModuleConf)
	})
	for i, s := range settings {
		if s.Name == "include" && !filepath.IsAbs(s.Value) {
			settings[i].Value = filepath.Join(o.ConfigDir, s.Value)
		}
		// The new data records these values, and a cluster keeps a default that its data has recorded.
		for _, shared := range pgoptions.SharedSettings() {
			if dataDir == w.new() && s.Name == shared.Name && s.Value == shared.Default {
				settings[i].Value = shared.DefaultFor(major)
			}
		}
	}
	return conf.RenderFile(nil, append(settings, conf.Setting{Name: "data_directory", Value: dataDir}))
}

// withServer runs the new server while use is called. Binary upgrade mode (-b) disables autovacuum,
// which could write to the files that the old data shares.
func (w workspace) withServer(ctx context.Context, to programs, use func() error) error {
	return w.withServerIn(ctx, w.new(), to, use)
}

var startFailure = lazy.Regexp(`(?m)(?:FATAL:|LOG: +unrecognized|LOG: +invalid) +.*$`)

// withServerIn is like withServer for either data directory.
func (w workspace) withServerIn(ctx context.Context, dataDir string, p programs, use func() error) error {
	logFile := filepath.Join(w.dir, "postgres.log")
	if err := fsutil.Remove(logFile); err != nil {
		return err
	}
	// As in pg_upgrade, a checkpoint must not invalidate a logical slot.
	if err := w.run(ctx, p, "pg_ctl", "start", "--pgdata="+dataDir, "--log="+logFile,
		"--options=-b -c max_slot_wal_keep_size=-1", "-t", "600"); err != nil {
		text, _ := os.ReadFile(logFile) // without a log, the error of pg_ctl remains
		causes := startFailure().FindAllString(string(text), 2)
		if len(causes) > 0 && ctx.Err() == nil {
			err = errors.New(condense(strings.Join(causes, "; ")))
		}
		return fmt.Errorf("could not start PostgreSQL %d with this member's configuration: %w", p.Major, err)
	}
	return errors.Join(use(), w.run(ctx, p, "pg_ctl", "stop", "--pgdata="+dataDir, "--mode=fast", "-t", "600"))
}

// session calls use with a connection to a database of the workspace's server.
func (w workspace) session(ctx context.Context, database string, use func(*pgx.Conn) error) error {
	cfg, err := postgres.ParseKeywords(map[string]string{
		"host": w.dir, "port": privatePort, "user": w.user(), "dbname": database, "sslmode": "disable",
	})
	if err != nil {
		return err
	}
	// Settings of a role or a database must not run code that reads the tables.
	for _, name := range []string{"session_preload_libraries", "local_preload_libraries"} {
		cfg.RuntimeParams[name] = ""
	}
	cfg.RuntimeParams["client_encoding"], cfg.RuntimeParams["role"] = "UTF8", "none"
	conn, err := postgres.Connect(ctx, cfg)
	if err != nil {
		return err
	}
	return errors.Join(use(conn), conn.Close(ctx))
}

// verify checks that the new server starts, that each database accepts a session, and that every table and index has
// its file. It reads only the catalogs, because even a read of a table can write hint bits. It returns the next
// transaction ID. Unless allowUnlogged is set, it refuses an unlogged relation that was created after the check.
func (w workspace) verify(ctx context.Context, to programs, allowUnlogged bool) (xid uint64, err error) {
	const missing = `SELECT coalesce(min(oid::regclass::text), '') FROM pg_class
		WHERE relpersistence <> 't' AND pg_relation_filepath(oid) IS NOT NULL
		AND (pg_stat_file(pg_relation_filepath(oid), true)).size IS NULL`
	err = w.withServer(ctx, to, func() error {
		var databases []string
		if err := w.session(ctx, "template1", func(conn *pgx.Conn) (err error) {
			xid, err = nextXID(ctx, conn)
			if err == nil {
				databases, err = texts(ctx, conn, databasesQuery)
			}
			return err
		}); err != nil {
			return fmt.Errorf("could not verify the new data: %w", err)
		}
		for _, database := range databases {
			relation, unlogged := "", []string{}
			err := w.session(ctx, database, func(conn *pgx.Conn) (err error) {
				unlogged, err = texts(ctx, conn, unloggedQuery)
				return errors.Join(err, conn.QueryRow(ctx, missing).Scan(&relation))
			})
			if relation != "" {
				err = fmt.Errorf("the file of relation %s is missing", relation)
			} else if len(unlogged) > 0 && !allowUnlogged {
				err = fmt.Errorf("%s was created after the check, and would be reset; --discard-unlogged allows that",
					safetext.Line(unlogged[0]))
			}
			if err != nil {
				return fmt.Errorf("could not verify database %q: %w", database, err)
			}
		}
		return nil
	})
	return xid, err
}

// upgrade converts the old data. The caller syncs the result with one call per file system, which is much faster.
func (w workspace) upgrade(ctx context.Context, p plan) error {
	return w.pgUpgrade(ctx, p, nil, "--old-datadir="+w.old(), "--no-sync", "--jobs="+strconv.Itoa(runtime.NumCPU()))
}

// checkLive runs pg_upgrade --check against the running primary.
func (w workspace) checkLive(ctx context.Context, p plan) error {
	o := w.pg.Options()
	_, port := w.pg.ListensOn()
	var env []string
	if o.Superuser.Password != "" {
		env = []string{"PGPASSWORD=" + o.Superuser.Password}
	}
	// If the primary has stopped meanwhile, pg_upgrade would start it without the fencer. An invalid option prevents
	// that.
	return w.pgUpgrade(ctx, p, env, "--old-datadir="+o.DataDir, "--old-port="+port, "--check",
		"--old-options=-c port=0")
}

func (w workspace) pgUpgrade(ctx context.Context, p plan, env []string, args ...string) error {
	output, err := w.runner.Run(ctx, proc.Cmd{
		Name: "pg_upgrade", Path: p.To.path("pg_upgrade"), Dir: w.dir, Env: env,
		Args: append(args, "--"+string(p.Method), "--old-bindir="+p.From.Dir, "--new-bindir="+p.To.Dir,
			"--new-datadir="+w.new(), "--username="+w.user(), "--socketdir="+w.dir, "--new-port="+privatePort),
		OnLine: func(line string) {
			if step, done := strings.CutSuffix(line, " ok"); done && w.UpgradeState().ID != 0 {
				w.report("pg_upgrade: " + strings.TrimSpace(step))
			}
		},
	})
	if _, failed := errors.AsType[*proc.ExitError](err); !failed {
		return err
	}
	kept := w.pg.Data.StatePath(outputDir)
	moveErr := errors.Join(fsutil.RemoveAll(kept), os.Rename(filepath.Join(w.new(), outputDir), kept))
	output = strings.ReplaceAll(output, filepath.Join(w.new(), outputDir), kept)
	w.log.Warn("pg_upgrade failed", zap.String("output", output), zap.NamedError("keeping_logs", moveErr))
	return fmt.Errorf("pg_upgrade failed: %s", failureText(output))
}

var (
	finishedStep = lazy.Regexp(`(?m) ok$`)
	fatalStep    = lazy.Regexp(`(?m)^.* fatal$`)
)

// failureText returns what pg_upgrade printed after its last successful step.
func failureText(output string) string {
	if steps := finishedStep().FindAllStringIndex(output, -1); len(steps) > 0 {
		if fatal := fatalStep().FindStringIndex(output); fatal != nil {
			return condense(output[fatal[0]:])
		}
		output = output[steps[len(steps)-1][1]:]
	}
	return condense(output)
}

// stopPrograms ends the PostgreSQL programs that work in the workspace. They outlive a killed agent, because pg_ctl
// detaches its server. SIGQUIT lets a server remove its shared memory.
func (w workspace) stopPrograms(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, stopTimeout)
	defer cancel()
	// Two empty scans are needed, because the shell between pg_ctl and its server is not recognized.
	for started, empty := time.Now(), 0; ; {
		pids, signal := w.programs(), syscall.SIGQUIT
		empty++
		if len(pids) > 0 {
			empty = -1
		} else if empty > 0 {
			return nil
		}
		if time.Since(started) > stopTimeout/4 {
			signal = syscall.SIGKILL
		}
		for _, pid := range pids {
			_ = syscall.Kill(pid, signal) // the next scan shows the effect
		}
		if !wait.Sleep(ctx, pollInterval) {
			return fmt.Errorf("could not stop the processes %v in %s: %w", pids, w.dir, ctx.Err())
		}
	}
}

var postgresProgram = lazy.Regexp(`/(postgres|initdb|psql|vacuumdb|pg_[a-z]+)( \(deleted\))?$`)

// programs returns the processes of PostgreSQL's programs whose working directory is in the workspace.
func (w workspace) programs() (pids []int) {
	dir, err := filepath.EvalSymlinks(w.dir)
	if err != nil {
		return nil
	}
	all, _ := procfs.PIDs()
	for _, pid := range all {
		if cwd, err := os.Readlink(procfs.Path(pid, "cwd")); err != nil || !fsutil.Inside(cwd, dir) {
			continue
		}
		if exe, _ := os.Readlink(procfs.Path(pid, "exe")); postgresProgram().MatchString(exe) {
			pids = append(pids, pid)
		}
	}
	return pids
}

// programsFile, in the state directory, records the programs that an upgrade has selected.
const programsFile = "programs.json"

// programs is one installation of PostgreSQL.
type programs struct {
	Major int    `json:"major"`
	Dir   string `json:"dir"`
}

func (p programs) path(name string) string { return filepath.Join(p.Dir, name) }

// findPrograms returns the installation of a major version. It first tries the path of the current one with the version
// replaced, then PATH and the locations of Debian's and Red Hat's packages.
func findPrograms(ctx context.Context, current programs, major int) (programs, error) {
	if current.Major == major {
		return current, nil
	}
	version := strconv.Itoa(major)
	sibling := regexp.MustCompile(`(^|[^0-9])`+strconv.Itoa(current.Major)+`([^0-9]*)$`).
		ReplaceAllString(current.Dir, "${1}"+version+"${2}")
	packaged := []string{"/usr/lib/postgresql/" + version + "/bin", "/usr/pgsql-" + version + "/bin"}
	for _, dir := range slices.Concat([]string{sibling}, filepath.SplitList(os.Getenv("PATH")), packaged) {
		if filepath.IsAbs(dir) && majorIn(ctx, dir) == major {
			return programs{major, dir}, nil
		}
	}
	if sibling != current.Dir && !slices.Contains(packaged, sibling) {
		packaged[0] = sibling
	}
	return programs{}, fmt.Errorf("could not find PostgreSQL %d in %s, %s or PATH", major, packaged[0], packaged[1])
}

// majorIn returns the version of the server in dir, or zero if there is none that runs.
func majorIn(ctx context.Context, dir string) int {
	major, _ := proc.MajorVersion(ctx, filepath.Join(dir, "postgres"))
	return major
}

// BinDir returns the directory of the programs that a member must use. That is configured, which may be empty, unless
// an upgrade has selected another major version, and either the data is of that version or there is no data and the
// configured version is older.
func BinDir(ctx context.Context, configured, stateDir, dataDir string) string {
	var saved programs
	text, err := fsutil.ReadSmall(filepath.Join(stateDir, programsFile), fsutil.SmallFileMax)
	if err != nil || json.Unmarshal(text, &saved) != nil {
		return configured
	}
	data, _ := datadir.MajorVersion(dataDir) // zero during a clone or an upgrade
	given := 0
	if configured != "" {
		given = majorIn(ctx, configured)
	}
	forData := data == saved.Major && given != saved.Major
	forClone := data == 0 && given < saved.Major
	needed := forData || forClone
	if !needed || majorIn(ctx, saved.Dir) != saved.Major {
		return configured
	}
	return saved.Dir
}

// current returns the programs that the member uses.
func (l *Local) current(ctx context.Context) programs {
	dir := l.pg.Options().BinDir
	return programs{majorIn(ctx, dir), dir}
}

// UsePrograms makes the member use the programs of a major version, also after a restart of the agent.
func (l *Local) UsePrograms(ctx context.Context, major int) error {
	p, err := findPrograms(ctx, l.current(ctx), major)
	if err != nil {
		return fmt.Errorf("%w: install it, because the cluster runs that version", err)
	}
	return l.use(p)
}

func (l *Local) use(p programs) error {
	if err := l.pg.Data.SaveJSON(programsFile, p); err != nil {
		return fmt.Errorf("could not record the programs of PostgreSQL %d: %w", p.Major, err)
	}
	if p.Dir != l.pg.Options().BinDir {
		l.log.Info("switched to the programs of another major version", zap.String("bin_dir", p.Dir))
		l.pg.SetBinDir(p.Dir)
	}
	return nil
}

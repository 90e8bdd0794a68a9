package doctor

import (
	"cmp"
	"context"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/singleflight"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/admin/backupclient"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/priority"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/textfile"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs/etcd"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/tuning"
)

// Agent is what the doctor examines in addition to feature.Env.
type Agent interface {
	// Fresh returns the agent's state after a new observation of the server.
	Fresh(ctx context.Context) *api.State
	// View returns the current input of the failover rules.
	View() *election.View
	// QueryFencer returns an error if the fencer does not respond.
	QueryFencer(ctx context.Context) error
}

// BackupManager is the part of backup.Manager that the facts come from.
type BackupManager interface {
	Settings() config.Backup
	Jobs(ctx context.Context) []backupclient.JobOverview
}

// Register adds the route Path. store is nil if the consensus store is not etcd.
func Register(host *feature.Host, backups BackupManager, agent Agent, store *etcd.Store) {
	c := host.Settings().Config
	var etcdName string
	var etcdDirs []string
	if c.Pgha.Etcd.Enabled {
		etcdName, etcdDirs = c.Pgha.Etcd.Name, []string{c.Pgha.Etcd.DataDir}
	}
	collector := &Collector{
		Member: c.Name, EmbeddedEtcd: etcdName, OtherStore: store == nil, Connect: host.Connect,
		Status: host.Status,
		Observe: func(ctx context.Context) (*election.View, Fencer) {
			responds := fencerResponds(ctx, agent)
			fencer, view := agent.Fresh(ctx).Fencer, agent.View()
			view.Fencer.Alive = view.Fencer.Alive && responds
			return view, Fencer{
				Priority: fencer.Priority, NetworkFence: fencer.NetFence,
				AgentLowPriority: competesWith(fencer.Postmaster),
			}
		},
		Etcd: func(ctx context.Context) ([]etcd.Diagnosis, error) {
			if store == nil {
				return nil, nil
			}
			return store.Admin().Diagnose(ctx)
		},
		Backups: func(ctx context.Context) Backups {
			return backupFacts(backups.Settings(), backups.Jobs(ctx))
		},
		Volumes:          func() ([]Volume, error) { return MeasureVolumes(c.PostgreSQL.DataDir, etcdDirs...) },
		CertificateFiles: func() map[string]string { return certificateFiles(host.Settings().Config) },
		Tuning:           func() (int64, bool) { return tuning.Memory(), host.Settings().Dynamic.Tune },
		RenewedDir:       filepath.Join(c.Pgha.StateDir, "tls"),
		Root:             os.DirFS("/"), UID: os.Getuid(),
	}
	collector.route().For(account.Operator).Mount(host)
}

// competesWith reports whether a postmaster is running with at least the priority of this process.
func competesWith(postmaster int) bool {
	own, ownErr := priority.NiceOf(0)
	server, err := priority.NiceOf(postmaster)
	return postmaster != 0 && ownErr == nil && err == nil && server <= own
}

// fencerResponds returns when ctx ends, which a request to the fencer does not.
func fencerResponds(ctx context.Context, agent Agent) bool {
	result := make(chan error, 1)
	go func() { result <- agent.QueryFencer(ctx) }()
	select {
	case err := <-result:
		return err == nil
	case <-ctx.Done():
		return false
	}
}

func backupFacts(settings config.Backup, jobs []backupclient.JobOverview) Backups {
	newest := map[string]time.Time{}
	for _, job := range jobs {
		if job.LastSuccess.After(newest[job.Kind]) {
			newest[job.Kind] = job.LastSuccess
		}
	}
	return Backups{
		Configured: settings.Archives(), VerifyScheduled: settings.Verify != nil && settings.Verify.Schedule.IsSet(),
		LastBackup: newest[backupapi.Kind], LastVerify: newest[backupapi.VerifyKind],
	}
}

// certificateFiles omits pgha.tls, whose expiry the agent reports as a current problem.
func certificateFiles(c *config.Config) map[string]string {
	users := c.PostgreSQL.Authentication
	return map[string]string{
		"restapi.certfile": c.RestAPI.CertFile, "restapi.cafile": c.RestAPI.CAFile,
		"ctl.certfile": c.Ctl.CertFile, "ctl.cacert": c.Ctl.CACert,
		"etcd3.cert": c.Etcd3.Cert, "etcd3.cacert": c.Etcd3.CACert,
		"postgresql.authentication.superuser.sslcert":   users.Superuser.SSLCert,
		"postgresql.authentication.replication.sslcert": users.Replication.SSLCert,
		"postgresql.authentication.rewind.sslcert":      users.Rewind.SSLCert,
	}
}

// Limits for the time without progress, and for the whole examination.
const (
	DefaultTimeout = 2500 * time.Millisecond
	MaxTimeout     = 50 * time.Second
)

// Collector gathers the Facts of the local member. All fields are required, except EmbeddedEtcd,
// OtherStore and Status.
type Collector struct {
	Member, EmbeddedEtcd string
	// OtherStore is true if the consensus store is not etcd.
	OtherStore bool
	// Observe returns the input of the failover rules after a new observation of the server.
	Observe func(context.Context) (*election.View, Fencer)
	Etcd    func(context.Context) ([]etcd.Diagnosis, error)
	// Status returns what the agent has published.
	Status func() *api.State
	// Connect opens a superuser session in a local database. An empty name selects the agent's database.
	Connect func(ctx context.Context, database string) (*pgx.Conn, error)
	Backups func(context.Context) Backups
	// Volumes measures the file systems; see MeasureVolumes.
	Volumes func() ([]Volume, error)
	// CertificateFiles maps the agent's settings to the files that they name.
	CertificateFiles func() map[string]string
	// RenewedDir holds certificates that the agent renews itself, which are not examined.
	RenewedDir string
	// Tuning returns Facts.MemoryBytes and Facts.Tune.
	Tuning func() (memory int64, tune bool)
	// Root is the host's file system, and UID the user that PostgreSQL runs as.
	Root fs.FS
	UID  int

	running   singleflight.Group
	databases atomic.Int64 // counts those that were checked
}

// A check returns a function that stores its result, so that a check that finishes too late changes nothing. It may
// return a partial result together with an error.
type check func(context.Context) (store func(*Facts), err error)

func (c *Collector) checks(timeout time.Duration) map[string]check {
	return map[string]check{
		"the agent": func(ctx context.Context) (func(*Facts), error) {
			view, fencer := c.Observe(ctx)
			status := &api.State{}
			if c.Status != nil {
				status = c.Status()
			}
			return func(f *Facts) {
				f.View, f.Fencer = view, fencer
				f.ModuleNotLoaded = slices.ContainsFunc(status.Loop.Problems, func(p problem.Problem) bool {
					return p.Code == problem.ModuleNotLoaded
				})
			}, nil
		},
		"etcd": func(ctx context.Context) (func(*Facts), error) {
			members, err := c.Etcd(ctx)
			return func(f *Facts) { f.Etcd = members }, err
		},
		"backups": func(ctx context.Context) (func(*Facts), error) {
			backups := c.Backups(ctx)
			return func(f *Facts) { f.Backups = &backups }, nil
		},
		"disk space": func(context.Context) (func(*Facts), error) {
			volumes, err := c.Volumes()
			return func(f *Facts) { f.Volumes = volumes }, err
		},
		"certificates": func(context.Context) (func(*Facts), error) {
			found, err := readCertificates(c.CertificateFiles(), c.RenewedDir)
			return func(f *Facts) { f.Certificates = append(f.Certificates, found...) }, err
		},
		"RemoveIPC": func(context.Context) (func(*Facts), error) {
			removes, err := RemovesIPC(c.Root, c.UID)
			return func(f *Facts) { f.RemovesIPC = removes }, err
		},
		"PostgreSQL": func(ctx context.Context) (func(*Facts), error) { return c.checkPostgres(ctx, timeout) },
	}
}

// Collect runs all checks concurrently. It returns within timeout, unless the check of the databases makes progress.
// Concurrent calls share a running check, so a check that hangs on a failed disk occupies only one goroutine.
func (c *Collector) Collect(ctx context.Context, timeout time.Duration) Facts {
	facts := Facts{
		Member: c.Member, EmbeddedEtcd: c.EmbeddedEtcd, OtherStore: c.OtherStore,
		StartedAt: time.Now(), Errors: map[string]string{},
	}
	results := map[string]<-chan singleflight.Result{}
	checkTimeout := timeout * 4 / 5 // leaves time to deliver a partial result
	for subject, run := range c.checks(checkTimeout) {
		results[subject] = c.running.DoChan(subject, func() (store any, err error) {
			defer func() {
				if r := recover(); r != nil {
					err = fmt.Errorf("the check panicked, which is a bug in pgha: %v", r)
				}
			}()
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), checkTimeout)
			defer cancel()
			return run(ctx)
		})
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		defer cancel()
		for seen := c.databases.Load(); wait.Sleep(ctx, timeout) && c.databases.Load() != seen; {
			seen = c.databases.Load()
		}
	}()
	for subject, pending := range results {
		result := await(ctx, pending)
		if store, _ := result.Val.(func(*Facts)); store != nil {
			store(&facts)
		}
		if result.Err != nil {
			facts.Errors[subject] = result.Err.Error()
		}
	}
	facts.FinishedAt = time.Now()
	return facts
}

// await prefers a result that is ready to the end of ctx.
func await(ctx context.Context, pending <-chan singleflight.Result) singleflight.Result {
	select {
	case result := <-pending:
		return result
	case <-ctx.Done():
	}
	select {
	case result := <-pending:
		return result
	default:
		return singleflight.Result{Err: errors.New("timed out")}
	}
}

func (c *Collector) route() feature.Route[feature.NoBody, Facts] {
	return feature.Route[feature.NoBody, Facts]{
		Method: http.MethodGet, Path: Path, Access: api.Admin, Timeout: MaxTimeout, Serve: c.serve,
	}
}

func (c *Collector) serve(r *http.Request, _ feature.NoBody) (Facts, error) {
	text := cmp.Or(r.URL.Query().Get("timeout"), DefaultTimeout.String())
	timeout, err := time.ParseDuration(text)
	if err != nil || timeout <= 0 || timeout > MaxTimeout {
		err = errhint.With(fmt.Errorf("invalid timeout %q", text), "use a duration of at most %s", MaxTimeout)
		return Facts{}, feature.BadRequest(err)
	}
	return c.Collect(r.Context(), timeout), nil
}

// MeasureVolumes returns the file systems of a data directory, its WAL and tablespaces, and the other directories, each
// once. It skips directories that do not exist.
func MeasureVolumes(dataDir string, others ...string) ([]Volume, error) {
	dirs := []string{dataDir, filepath.Join(dataDir, "pg_wal")}
	spaces, _ := os.ReadDir(filepath.Join(dataDir, "pg_tblspc")) // missing before the first clone
	for _, space := range spaces {
		dirs = append(dirs, filepath.Join(dataDir, "pg_tblspc", space.Name()))
	}
	var volumes []Volume
	var errs []error
	seen := map[uint64]bool{}
	for _, dir := range append(dirs, others...) {
		var st unix.Stat_t
		dir, err := filepath.EvalSymlinks(dir)
		if err == nil {
			err = unix.Stat(dir, &st)
		}
		if errors.Is(err, fs.ErrNotExist) || err == nil && seen[st.Dev] {
			continue
		}
		v := Volume{Path: dir}
		if err == nil {
			v.SizeBytes, v.FreeBytes, err = datadir.VolumeSpace(dir)
		}
		if err != nil {
			errs = append(errs, err)
			continue
		}
		seen[st.Dev], volumes = true, append(volumes, v)
	}
	return volumes, errors.Join(errs...)
}

// readCertificates reads the files that the settings name, except those in skipDir.
func readCertificates(files map[string]string, skipDir string) ([]Certificate, error) {
	var found []Certificate
	var errs []error
	seen := map[string]bool{"": true}
	for _, setting := range slices.Sorted(maps.Keys(files)) {
		file := files[setting]
		if seen[file] || filepath.Dir(file) == skipDir {
			continue
		}
		seen[file] = true
		notAfter, err := certificateExpiry(file)
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", setting, err))
			continue
		}
		found = append(found, Certificate{Setting: setting, Path: file, NotAfter: notAfter})
	}
	return found, errors.Join(errs...)
}

// certificateExpiry returns when a PEM file stops working. A chain, which begins with a leaf, ends with its first
// expiry. A bundle of CAs ends with its last, because old CAs often remain in it.
func certificateExpiry(file string) (time.Time, error) {
	rest, err := textfile.ReadFile(file)
	if err != nil {
		return time.Time{}, err
	}
	var ends []time.Time
	bundle := true
	for block, rest := pem.Decode(rest); block != nil; block, rest = pem.Decode(rest) {
		if cert, err := x509.ParseCertificate(block.Bytes); err == nil {
			ends, bundle = append(ends, cert.NotAfter), bundle && cert.IsCA
		}
	}
	switch {
	case len(ends) == 0:
		return time.Time{}, fmt.Errorf("%s contains no certificate", file)
	case bundle:
		return slices.MaxFunc(ends, time.Time.Compare), nil
	}
	return slices.MinFunc(ends, time.Time.Compare), nil
}

// maxSystemUID is the highest ID of a system user in the builds of systemd by the common distributions.
const maxSystemUID = 999

// RemovesIPC reports whether systemd-logind deletes the shared memory of a user when that user's last login session
// ends. root is the host's file system. System users are exempt (logind.conf(5)).
func RemovesIPC(root fs.FS, uid int) (bool, error) {
	if _, err := fs.Stat(root, "run/systemd/seats"); err != nil || uid <= maxSystemUID {
		return false, nil //nolint:nilerr // logind creates that directory, so it is not running
	}
	// Of the files with the same name, the one in the last of these directories applies.
	main, dropIns := "", map[string]string{}
	for _, dir := range []string{"usr/lib/systemd", "usr/local/lib/systemd", "run/systemd", "etc/systemd"} {
		if _, err := fs.Stat(root, dir+"/logind.conf"); err == nil {
			main = dir + "/logind.conf"
		}
		files, _ := fs.Glob(root, dir+"/logind.conf.d/*.conf") // the pattern is valid
		for _, file := range files {
			dropIns[path.Base(file)] = file
		}
	}
	dropIns[""] = main // sorts first
	removes := true
	for _, name := range slices.Sorted(maps.Keys(dropIns)) {
		if dropIns[name] == "" {
			continue
		}
		text, err := fs.ReadFile(root, dropIns[name])
		if err != nil {
			return false, err
		}
		for line := range strings.Lines(string(text)) {
			if key, value, _ := strings.Cut(line, "="); strings.TrimSpace(key) == "RemoveIPC" {
				removes = systemdBool(value, removes)
			}
		}
	}
	return removes, nil
}

// systemdBool parses a boolean. Like systemd, it keeps the previous value if the text is invalid.
func systemdBool(text string, previous bool) bool {
	text = strings.ToLower(strings.TrimSpace(text))
	switch text {
	case "yes", "y", "on":
		return true
	case "no", "n", "off":
		return false
	}
	if value, err := strconv.ParseBool(text); err == nil {
		return value
	}
	return previous
}

const settingsQuery = `SELECT current_setting('data_checksums')::bool, current_setting('fsync')::bool,
	current_setting('full_page_writes')::bool,
	current_setting('archive_mode') <> 'off' AND
		concat(current_setting('archive_command'), current_setting('archive_library', true)) <> '',
	ARRAY(SELECT format('line %s: %s %s %s %s', line_number, type, array_to_string(database, ','),
			array_to_string(user_name, ','), coalesce(address || '/' || netmask, address))
		FROM pg_hba_file_rules WHERE auth_method = 'trust' AND type <> 'local'
			AND address NOT IN ('::1', 'localhost', 'samehost') AND address NOT LIKE '127.%' ORDER BY line_number),
	ARRAY(SELECT datname::text FROM pg_database WHERE datallowconn AND NOT datistemplate AND datconnlimit <> -2 ORDER BY 1),
	current_setting('data_directory'), (SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'),
	current_setting('dynamic_library_path'), current_setting('shared_preload_libraries'),
	CASE WHEN current_setting('ssl')::bool THEN current_setting('ssl_cert_file') ELSE '' END,
	CASE WHEN current_setting('ssl')::bool THEN current_setting('ssl_ca_file') ELSE '' END,
	current_setting('server_version_num')::int`

// lowersCommitQuery reads the server's value from its files, because the agent's session overrides it.
const lowersCommitQuery = `SELECT EXISTS (SELECT FROM (SELECT unnest(setconfig) FROM pg_db_role_setting
		UNION ALL SELECT name || '=' || setting FROM pg_file_settings WHERE applied) s (assignment)
	WHERE assignment ~* '^synchronous_commit=(local|remote_write|off|no|false|0)$')`

// objectsQuery runs in every database, in a session whose caches are empty, so it reads only indexes and small catalogs.
// It returns the extensions, the libraries of the C functions from the given OID on, and whether a collation is in use.
const objectsQuery = `SELECT ARRAY(SELECT extname FROM pg_extension),
	ARRAY(SELECT probin FROM pg_proc WHERE oid >= $1 AND prolang = ` + languageC + `),
	EXISTS (SELECT FROM pg_depend WHERE refclassid = 'pg_collation'::regclass AND deptype = 'n')`

const (
	languageC = "13" // ClanguageId
	// firstNormalOID is FirstNormalObjectId. Lower OIDs come from initdb, and are the same in all databases.
	firstNormalOID = 16384
)

// The queries for collations return the name, the recorded version and the version on this host.
const (
	usedCollations = `SELECT oid::regcollation::text, collversion, coalesce(pg_collation_actual_version(oid), '')
		FROM pg_collation WHERE collversion IS NOT NULL
			AND oid IN (SELECT refobjid FROM pg_depend WHERE refclassid = 'pg_collation'::regclass AND deptype = 'n')`
	defaultCollation = `SELECT '', coalesce(datcollversion, ''), coalesce(pg_database_collation_actual_version(oid), '')
		FROM pg_database WHERE datname = current_database()`
	// PostgreSQL 14 has no version for the default collation, but all collations of the C library have the same one.
	defaultCollation14 = `SELECT '', '', coalesce((SELECT pg_collation_actual_version(c.oid) FROM pg_collation c
			WHERE collprovider = 'c' AND collversion IS NOT NULL LIMIT 1), '')
		FROM pg_database WHERE datname = current_database() AND datcollate !~ '^(C|POSIX)(\.|$)'`
)

// installation locates the files of a server.
type installation struct {
	dataDir, libDir, libraryPath string
	version                      int
	extensions                   []string // those that are available; nil if unknown
}

// checkPostgres inspects the settings and then each database. It skips templates, because a session in one would block
// CREATE DATABASE. ctx limits only the first part, and timeout applies to each database.
func (c *Collector) checkPostgres(ctx context.Context, timeout time.Duration) (func(*Facts), error) {
	conn, err := c.Connect(ctx, "")
	if err != nil {
		return nil, err
	}
	var p Postgres
	var in installation
	var databases []string
	var preload, certFile, caFile string
	err = conn.QueryRow(ctx, settingsQuery).Scan(&p.Checksums, &p.Fsync, &p.FullPageWrites, &p.Archives, &p.Trusted,
		&databases, &in.dataDir, &in.libDir, &in.libraryPath, &preload, &certFile, &caFile, &in.version)
	if err == nil {
		p.AsyncSubscriptions, err = postgres.AsyncSubscriptions(ctx, conn)
	}
	if err == nil {
		err = conn.QueryRow(ctx, lowersCommitQuery).Scan(&p.LowersCommit)
	}
	if err == nil {
		err = conn.QueryRow(ctx, sizesQuery).Scan(&p.Sizes)
	}
	// One damaged control file fails this query, which must not hide the other findings.
	unlisted := conn.QueryRow(ctx, "SELECT ARRAY(SELECT name FROM pg_available_extensions)").Scan(&in.extensions)
	_ = conn.Close(ctx) // the result is complete
	if err != nil {
		return nil, err
	}
	_, missing := in.splitLibraries(preload)
	for _, name := range missing {
		p.MissingLibraries = append(p.MissingLibraries, name+" (shared_preload_libraries)")
	}
	certificates, err := readCertificates(
		map[string]string{"ssl_cert_file": in.path(certFile), "ssl_ca_file": in.path(caFile)}, c.RenewedDir)
	errs := []error{err, unlisted}
	memory, tune := c.Tuning()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), MaxTimeout*4/5)
	defer cancel()
	for i, database := range databases {
		stalled := time.AfterFunc(timeout, cancel)
		err := c.checkDatabase(ctx, in, database, i == 0, &p)
		stalled.Stop()
		c.databases.Add(1)
		if err != nil && ctx.Err() != nil {
			errs = append(errs, fmt.Errorf("timed out after %d of %d databases", i, len(databases)))
			break
		} else if err != nil {
			errs = append(errs, fmt.Errorf("database %s: %w", database, err))
		}
	}
	return func(f *Facts) {
		f.MemoryBytes, f.Tune = memory, tune
		f.Postgres, f.Certificates = &p, append(f.Certificates, certificates...)
	}, errors.Join(errs...)
}

// checkDatabase adds the collations of a database to p, and the extensions and libraries that it cannot load. With
// builtIn, these include the libraries that PostgreSQL's own functions need.
func (c *Collector) checkDatabase(
	ctx context.Context, in installation, database string, builtIn bool, p *Postgres,
) error {
	conn, err := c.Connect(ctx, database)
	if err != nil {
		return err
	}
	defer conn.Close(ctx) //nolint:errcheck // read-only
	var extensions, libraries []string
	var usesCollations bool
	fromOID := uint32(firstNormalOID)
	if builtIn {
		fromOID = 0
	}
	if err := conn.QueryRow(ctx, objectsQuery, fromOID).Scan(&extensions, &libraries, &usesCollations); err != nil {
		return err
	}
	for _, name := range slices.DeleteFunc(extensions, in.hasExtension) {
		p.MissingExtensions = append(p.MissingExtensions, name+" (database "+database+")")
	}
	slices.Sort(libraries)
	for _, name := range slices.DeleteFunc(slices.Compact(libraries), in.hasLibrary) {
		p.MissingLibraries = append(p.MissingLibraries, name+" (database "+database+")")
	}
	query := defaultCollation
	if in.version < 150000 {
		query = defaultCollation14
	}
	if usesCollations {
		query += " UNION ALL " + usedCollations
	}
	rows, _ := conn.Query(ctx, query) // ForEachRow returns the error
	found := Collation{Database: database}
	_, err = pgx.ForEachRow(rows, []any{&found.Name, &found.Recorded, &found.Actual}, func() error {
		p.Collations = append(p.Collations, found)
		return nil
	})
	return err
}

// path resolves a file name as the server does. An empty name stays empty.
func (in installation) path(file string) string {
	if rest, ok := strings.CutPrefix(file, "$libdir"); ok {
		return in.libDir + rest
	}
	if file == "" || filepath.IsAbs(file) {
		return file
	}
	return filepath.Join(in.dataDir, file)
}

func (in installation) hasExtension(name string) bool {
	return in.extensions == nil || slices.Contains(in.extensions, name)
}

// hasLibrary reports whether the server would find a library, by the rules in "C-Language Functions" in PostgreSQL's
// manual. It does not load the library.
func (in installation) hasLibrary(name string) bool {
	candidates := []string{name}
	if !strings.Contains(name, "/") {
		for _, dir := range filepath.SplitList(in.libraryPath) {
			candidates = append(candidates, dir+"/"+name)
		}
	}
	for _, file := range candidates {
		for _, suffix := range []string{"", ".so"} {
			if info, err := os.Stat(in.path(file) + suffix); err == nil && !info.IsDir() {
				return true
			}
		}
	}
	return false
}

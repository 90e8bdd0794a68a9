package doctor

import (
	"context"
	"fmt"
	"maps"
	"net"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// SourceCheck compares a running server with the local PostgreSQL installation, which is to run a physical copy of it.
type SourceCheck struct {
	// Superuser is the connection to the source.
	Superuser *pgx.ConnConfig
	// ReplicationUser and ReplicationPassword are those that the new members will use.
	ReplicationUser, ReplicationPassword string
	// ArchiveOnly is true if the members will not connect to the source.
	ArchiveOnly bool
	// BinDir holds the local programs, which Runner runs in the empty directory TempDir.
	BinDir, TempDir string
	Runner          proc.Runner
}

// SourceReport is the result of a SourceCheck. Its JSON form is documented output of pghactl.
type SourceReport struct {
	Source   string            `json:"source"`
	Findings []problem.Problem `json:"findings"` // each code is one of SourceChecks
}

// SourceChecks returns the names of the checks.
func SourceChecks() []string {
	return strings.Fields("version role password replication setting library extension locale collation tablespace " +
		"parameters slot unlogged")
}

// sourceExam holds the state of one SourceCheck.
type sourceExam struct {
	SourceCheck
	source *pgx.Conn
	local  *trialServer
	findings
}

type findings []problem.Problem

func (f *findings) add(severity problem.Severity, check problem.Code, summary, remedy string) {
	*f = append(*f, problem.Problem{Code: check, Severity: severity, Summary: summary, Remedy: remedy})
}

// Run returns the findings, the most severe first. It changes nothing on the source.
func (c SourceCheck) Run(ctx context.Context) (SourceReport, error) {
	report := SourceReport{Source: net.JoinHostPort(c.Superuser.Host, strconv.Itoa(int(c.Superuser.Port)))}
	source, err := postgres.Connect(ctx, c.Superuser)
	if err != nil {
		return report, fmt.Errorf("could not connect to the source: %w", err)
	}
	defer source.Close(ctx) //nolint:errcheck // read-only
	if source.PgConn().ParameterStatus("is_superuser") != "on" {
		return report, fmt.Errorf("could not inspect the source: role %s is not a superuser", c.Superuser.User)
	}
	local, err := startTrialServer(ctx, c)
	if err != nil {
		return report, fmt.Errorf("could not start a temporary PostgreSQL server: %w", err)
	}
	defer local.stop()
	e := &sourceExam{SourceCheck: c, source: source, local: local, findings: findings{}}
	for _, check := range []func(context.Context) error{
		e.checkCluster, e.checkRoles, e.checkReplication, e.checkFiles, e.checkParameters, e.checkDatabases,
	} {
		if err := check(ctx); err != nil {
			return report, fmt.Errorf("could not inspect the source: %w", err)
		}
	}
	slices.SortStableFunc(e.findings, func(a, b problem.Problem) int { return a.Severity.Rank() - b.Severity.Rank() })
	report.Findings = e.findings
	return report, nil
}

func (e *sourceExam) checkCluster(ctx context.Context) error {
	var major int
	var tablespaces, slots, locales []string
	err := e.source.QueryRow(ctx, `SELECT current_setting('server_version_num')::int / 10000,
		ARRAY(SELECT l FROM pg_tablespace, pg_tablespace_location(oid) l WHERE l LIKE '/%' ORDER BY 1),
		ARRAY(SELECT slot_name::text FROM pg_replication_slots WHERE slot_type = 'logical' ORDER BY 1),
		ARRAY(SELECT DISTINCT l::text FROM pg_database, unnest(ARRAY[datcollate, datctype]) l ORDER BY 1)`).
		Scan(&major, &tablespaces, &slots, &locales)
	if err != nil {
		return err
	}
	if local := e.local.version / 10000; major != local {
		e.add(problem.Critical, "version",
			fmt.Sprintf("the source runs PostgreSQL %d, but this image has %d", major, local),
			fmt.Sprintf("use an image that is built with PG_MAJOR=%d and upgrade after the move, or use pg_dump",
				major))
	}
	if len(tablespaces) > 0 {
		e.add(problem.Critical, "tablespace",
			"the members have no volumes for the tablespaces in "+summarize(tablespaces),
			"move their objects with ALTER TABLE … SET TABLESPACE pg_default, and drop the tablespaces")
	}
	if len(slots) > 0 {
		e.add(problem.Warning, "slot", "logical replication slots are not copied: "+summarize(slots),
			"let their consumers catch up before the cut-over, and create the slots again before the applications write")
	}
	for _, locale := range locales {
		if !e.local.hasLocale(ctx, locale) {
			e.add(problem.Critical, "locale", "a database uses the locale "+locale+", which this image lacks",
				`build the image with EXTRA_PACKAGES=locales-all`)
		}
	}
	return nil
}

// checkRoles checks that the members could log in to each other, and the applications with the chart's pg_hba.conf.
func (e *sourceExam) checkRoles(ctx context.Context) error {
	const rehash = "set password_encryption to scram-sha-256 on the source, and set the same password again"
	var hashed []string
	var superuser, replication *string
	err := e.source.QueryRow(ctx, `SELECT
		ARRAY(SELECT rolname::text FROM pg_authid WHERE rolcanlogin AND rolpassword LIKE 'md5%'
			AND rolname NOT IN (session_user, $1) ORDER BY 1),
		(SELECT coalesce(rolpassword, '') FROM pg_authid WHERE rolname = session_user),
		(SELECT coalesce(rolpassword, '') FROM pg_authid WHERE rolname = $1 AND rolcanlogin AND rolreplication)`,
		e.ReplicationUser).Scan(&hashed, &superuser, &replication)
	if err != nil {
		return err
	}
	for _, r := range []struct {
		name, password string
		verifier       *string
	}{{e.Superuser.User, e.Superuser.Password, superuser}, {e.ReplicationUser, e.ReplicationPassword, replication}} {
		role := pgx.Identifier{r.name}.Sanitize()
		switch {
		case r.verifier == nil:
			e.add(problem.Critical, "role", "the source has no role "+role+" with LOGIN and REPLICATION",
				"on the source, run: CREATE ROLE "+role+" LOGIN REPLICATION PASSWORD '…'")
		case strings.HasPrefix(*r.verifier, "md5"):
			e.add(problem.Critical, "role", "the members need SCRAM, but role "+role+" has an MD5 password", rehash)
		case !postgres.PasswordMatches(*r.verifier, r.password):
			e.add(problem.Critical, "role", "role "+role+" has no password, or another one than the members will use",
				"correct the members' password, or run on the source: ALTER ROLE "+role+" PASSWORD '…'")
		}
	}
	if len(hashed) > 0 {
		e.add(problem.Warning, "password",
			"the chart's default pgHba rejects roles with an MD5 password: "+summarize(hashed),
			rehash+"; or use the method md5 for these roles in pgHba")
	}
	return nil
}

func (e *sourceExam) checkReplication(ctx context.Context) error {
	if e.ArchiveOnly {
		return nil
	}
	var senders, slots int
	err := e.source.QueryRow(ctx, `SELECT
		current_setting('max_wal_senders')::int - (SELECT count(*) FROM pg_stat_replication),
		current_setting('max_replication_slots')::int - (SELECT count(*) FROM pg_replication_slots)`).Scan(&senders,
		&slots)
	if err != nil {
		return err
	}
	if senders < 2 || slots < 1 {
		e.add(problem.Critical, "replication",
			fmt.Sprintf("a base backup needs 2 WAL senders and 1 slot, but %d and %d are free", senders, slots),
			"raise max_wal_senders and max_replication_slots on the source")
	}
	e.checkReplicationLogin(ctx)
	return nil
}

// checkReplicationLogin logs in as the standby leader will with standby_cluster.external_ca.
func (e *sourceExam) checkReplicationLogin(ctx context.Context) {
	cfg := e.Superuser.Copy()
	cfg.User = e.ReplicationUser
	cfg.Password = e.ReplicationPassword
	cfg.ChannelBinding = "require"
	cfg.Fallbacks = nil
	cfg.RuntimeParams = map[string]string{"replication": "true"}
	conn, err := postgres.Connect(ctx, cfg)
	if err == nil {
		_ = conn.Close(ctx) // only the login matters
		return
	}
	e.add(problem.Critical, "replication",
		"could not open a replication connection: "+strings.Join(strings.Fields(err.Error()), " "),
		fmt.Sprintf(
			"the source needs TLS, the role's password, and this line in the pg_hba of its Patroni configuration: "+
				"hostssl replication %s all scram-sha-256", e.ReplicationUser,
		))
}

// fileSetting is a line of one of the source's configuration files.
type fileSetting struct {
	File, Name, Value string
	// Kept is true if the copy reads the line. The agent replaces Patroni's postgresql.conf, but includes the original.
	Kept bool
	// Outside is true if the file is not in the data directory.
	Outside bool
}

const fileSettingsQuery = `SELECT sourcefile, lower(name), setting,
		sourcefile LIKE '%/postgresql.auto.conf' OR starts_with(main, dir) AND
			(sourcefile <> main OR (pg_stat_file('postgresql.base.conf', true)).size IS NULL),
		NOT starts_with(sourcefile, dir)
	FROM pg_file_settings, current_setting('config_file') main, concat(current_setting('data_directory'), '/') dir
	WHERE name IS NOT NULL AND sourcefile NOT LIKE '%/` + postgres.ModuleConf + `' ORDER BY seqno`

var (
	// enforcedSetting matches the parameters that the agent overrides in every file.
	enforcedSetting = regexp.MustCompile(`^(data_directory|listen_addresses|port|cluster_name|primary_.*|recovery_.*|` +
		`restore_command|archive_cleanup_command|promote_trigger_file)$`)
	// generatedSetting matches those that the generated file sets, which only ALTER SYSTEM overrides.
	generatedSetting = regexp.MustCompile(`^(ssl|ssl_(ca|cert|key)_file|unix_socket_directories|hba_file|ident_file)$`)
	// localSetting matches those that name the source's programs, files or standbys.
	localSetting = regexp.MustCompile(
		`_(command|file|dir|directory|directories|library)$|^ssl$|^synchronous_standby_names$`,
	)
)

// checkFiles checks the lines of the configuration files that the copy inherits, and lists the others.
func (e *sourceExam) checkFiles(ctx context.Context) error {
	rows, _ := e.source.Query(ctx, fileSettingsQuery) // CollectRows returns the error
	lines, err := pgx.CollectRows(rows, pgx.RowToStructByPos[fileSetting])
	if err != nil {
		return err
	}
	var lost, outside []string
	for _, l := range lines {
		altered := filepath.Base(l.File) == "postgresql.auto.conf"
		shared := slices.ContainsFunc(pgoptions.SharedSettings(), func(s pgoptions.Shared) bool {
			return s.Name == l.Name
		})
		switch {
		case l.Kept && l.Outside:
			outside = append(outside, l.File)
		case shared || enforcedSetting.MatchString(l.Name) || generatedSetting.MatchString(l.Name) && !altered:
		case l.Kept:
			e.checkInherited(ctx, l, altered)
		case strings.HasSuffix(l.Name, "_preload_libraries"):
			e.checkReplacedLibraries(l)
		case !localSetting.MatchString(l.Name):
			lost = append(lost, l.Name) // the value of an application's parameter may be a secret
		}
	}
	outside = slices.Compact(outside)
	if len(outside) > 0 {
		e.add(problem.Critical, "setting",
			"the configuration includes files outside the data directory: "+summarize(outside),
			"remove the include on the source, and set its parameters through Patroni")
	}
	if len(lost) > 0 {
		e.add(problem.Info, "parameters",
			"Patroni's configuration is not copied; it also sets "+strings.Join(lost, ", "),
			"add those that you need to the value parameters; pghactl convert does so for the manifest")
	}
	return nil
}

// checkInherited checks a line that will be in effect on the copy.
func (e *sourceExam) checkInherited(ctx context.Context, l fileSetting, altered bool) {
	where, remedy := l.Name+" in "+filepath.Base(l.File), "remove the line on the source"
	if altered {
		remedy = "on the source, run: ALTER SYSTEM RESET " + l.Name
	}
	remedy += "; if the source needs the setting, make it through Patroni"
	relativeLog := l.Name == "log_directory" && filepath.IsLocal(l.Value)
	switch {
	case strings.HasSuffix(l.Name, "_preload_libraries"):
		if _, missing := e.local.splitLibraries(l.Value); len(missing) > 0 {
			e.add(problem.Critical, "library", where+" names libraries that this image lacks: "+summarize(missing),
				"add them to the image, or "+remedy)
		}
	case localSetting.MatchString(l.Name) && l.Value != "" && !relativeLog:
		e.add(problem.Critical, "setting", where+" is specific to the source, but would apply to the new members",
			remedy)
	case strings.Contains(l.Name, "."): // an extension's parameter has no effect without its library
	default:
		if err := e.local.accepts(ctx, l.Name, l.Value); err != nil {
			e.add(problem.Critical, "setting", fmt.Sprintf("this image rejects %s: %v", where, err), remedy)
		}
	}
}

// checkReplacedLibraries reports the libraries that Patroni's configuration preloads.
func (e *sourceExam) checkReplacedLibraries(l fileSetting) {
	present, missing := e.local.splitLibraries(l.Value)
	if len(missing) > 0 {
		e.add(problem.Warning, "library",
			"the new members start without these libraries of "+l.Name+", which this image lacks: "+
				strings.Join(missing, ", "),
			"if you use them, add them to the image and to the value parameters")
	}
	if len(present) > 0 {
		e.add(problem.Warning, "parameters", "the source preloads libraries that this image has",
			fmt.Sprintf("keep them with parameters: {%s: %q}", l.Name, strings.Join(present, ",")))
	}
}

// checkParameters reports the limits that would be lower after the promotion, and the libraries of roles and databases.
func (e *sourceExam) checkParameters(ctx context.Context) error {
	var higher []string
	for _, s := range pgoptions.SharedSettings() {
		var value string
		if err := e.source.QueryRow(ctx, "SELECT coalesce(current_setting($1, true), '')",
			s.Name).Scan(&value); err != nil {
			return err
		}
		standard := s.DefaultFor(e.local.version / 10000)
		have, _ := strconv.Atoi(value) // zero for a word
		limit, _ := strconv.Atoi(standard)
		if have > limit || value == "logical" || value == "on" && standard == "off" {
			higher = append(higher, s.Name+": "+value)
		}
	}
	if len(higher) > 0 {
		e.add(problem.Warning, "parameters",
			"the source has higher settings than pgha's defaults, which apply after the promotion",
			"keep them with parameters: {"+strings.Join(higher, ", ")+"}")
	}
	var libraries string
	err := e.source.QueryRow(ctx, `SELECT coalesce(string_agg(DISTINCT split_part(c, '=', 2), ','), '')
		FROM pg_db_role_setting, unnest(setconfig) c WHERE c LIKE 'session\_preload\_libraries=%'`).Scan(&libraries)
	if _, missing := e.local.splitLibraries(libraries); len(missing) > 0 {
		e.add(problem.Critical, "library",
			"a role or database preloads libraries that this image lacks: "+summarize(missing),
			"add them to the image, or run ALTER ROLE or ALTER DATABASE … RESET session_preload_libraries on the source")
	}
	return err
}

// extensionsQuery returns each extension, and whether statements fail without it: it has an event trigger, which runs
// for all DDL, or a table outside of it has a column, index, default, constraint or trigger that uses it.
const extensionsQuery = `SELECT e.extname::text, EXISTS (
	SELECT FROM pg_depend m WHERE m.refclassid = 'pg_extension'::regclass AND m.refobjid = e.oid AND m.deptype = 'e' AND (
		m.classid = 'pg_event_trigger'::regclass OR EXISTS (
			SELECT FROM pg_depend d, LATERAL (SELECT CASE d.classid
				WHEN 'pg_class'::regclass THEN coalesce((SELECT indrelid FROM pg_index WHERE indexrelid = d.objid), d.objid)
				WHEN 'pg_attrdef'::regclass THEN (SELECT adrelid FROM pg_attrdef WHERE oid = d.objid)
				WHEN 'pg_constraint'::regclass THEN (SELECT conrelid FROM pg_constraint WHERE oid = d.objid)
				WHEN 'pg_trigger'::regclass THEN (SELECT tgrelid FROM pg_trigger WHERE oid = d.objid) END) t (relid)
			WHERE d.refclassid = m.classid AND d.refobjid = m.objid AND d.deptype = 'n' AND t.relid IS NOT NULL
				AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = t.relid AND deptype = 'e'))))
	FROM pg_extension e`

// sourceObjectsQuery returns the libraries of C functions with their extension, if any, and the unlogged tables.
const sourceObjectsQuery = `SELECT
	(SELECT coalesce(json_object_agg(probin, extension), '{}') FROM (
		SELECT DISTINCT p.probin, coalesce(e.extname, '') extension FROM pg_proc p
			LEFT JOIN pg_depend d ON d.classid = 'pg_proc'::regclass AND d.objid = p.oid AND d.deptype = 'e'
			LEFT JOIN pg_extension e ON e.oid = d.refobjid
		WHERE p.prolang = (SELECT oid FROM pg_language WHERE lanname = 'c')) libraries),
	ARRAY(SELECT oid::regclass::text FROM pg_class WHERE relpersistence = 'u' AND relkind = 'r' ORDER BY 1)`

// indexCollationsQuery returns the provider, the locale and the recorded version of each collation that an index uses.
// The rows are read as JSON, because the columns depend on the version. PostgreSQL 14 records no version for the
// default collation, but all collations of the C library have the same one.
const indexCollationsQuery = `SELECT provider, locale, version FROM (
		SELECT 100::oid, coalesce(j->>'datlocprovider', 'c'), coalesce(j->>'datlocale', j->>'daticulocale', j->>'datcollate'),
			coalesce(j->>'datcollversion', (SELECT max(collversion) FROM pg_collation
				WHERE collprovider = 'c' AND j->>'datcollate' !~ '^(C|POSIX)(\.|$)'))
		FROM pg_database d, to_jsonb(d) j WHERE datname = current_database()
		UNION ALL
		SELECT c.oid, j->>'collprovider', coalesce(j->>'colllocale', j->>'colliculocale', j->>'collcollate'), c.collversion
		FROM pg_collation c, to_jsonb(c) j WHERE c.oid <> 100) c (id, provider, locale, version)
	WHERE provider IN ('c', 'i') AND version IS NOT NULL
		AND id IN (SELECT unnest(indcollation::oid[]) FROM pg_index WHERE indexrelid >= 16384)`

// checkDatabases includes template1, from which later databases inherit their extensions.
func (e *sourceExam) checkDatabases(ctx context.Context) error {
	var databases []string
	err := e.source.QueryRow(ctx,
		"SELECT ARRAY(SELECT datname::text FROM pg_database WHERE datallowconn AND datconnlimit <> -2 ORDER BY 1)").Scan(&databases)
	if err != nil {
		return err
	}
	var order findings
	affected := map[string][]string{} // the databases of each finding, so that it is reported once
	for _, database := range databases {
		found, err := e.checkDatabase(ctx, database)
		if err != nil {
			return fmt.Errorf("database %s: %w", database, err)
		}
		for _, f := range found {
			if affected[f.Summary] == nil {
				order = append(order, f)
			}
			affected[f.Summary] = append(affected[f.Summary], database)
		}
	}
	for _, f := range order {
		e.add(f.Severity, f.Code, f.Summary+" (database "+summarize(slices.Compact(affected[f.Summary]))+")", f.Remedy)
	}
	return nil
}

func (e *sourceExam) checkDatabase(ctx context.Context, database string) (findings, error) {
	cfg := e.Superuser.Copy()
	cfg.Database = database
	conn, err := postgres.Connect(ctx, cfg)
	if err != nil {
		return nil, err
	}
	defer conn.Close(ctx) //nolint:errcheck // read-only
	found, err := e.checkObjects(ctx, conn)
	if err != nil {
		return nil, err
	}
	var provider, locale, recorded string
	rows, _ := conn.Query(ctx, indexCollationsQuery) // ForEachRow returns the error
	_, err = pgx.ForEachRow(rows, []any{&provider, &locale, &recorded}, func() error {
		actual, err := e.local.collationVersion(ctx, provider == "i", locale)
		switch {
		case err != nil:
			return err
		case actual == "":
			found.add(problem.Critical, "locale", "an index uses the locale "+locale+", which this image lacks",
				"build the image with EXTRA_PACKAGES=locales-all")
		case actual != recorded:
			found.add(problem.Critical, "collation",
				fmt.Sprintf("indexes were built with version %s of collation %s, but this image has %s, so queries may miss rows",
					recorded, locale, actual),
				"run CREATE EXTENSION amcheck on the source and pg_amcheck on the standby cluster; after the promotion, "+
					"REINDEX the indexes that fail and refresh the collation version. To proceed, use --ignore collation")
		}
		return nil
	})
	return found, err
}

// checkObjects reports the extensions and libraries that this installation lacks, and the unlogged tables.
func (e *sourceExam) checkObjects(ctx context.Context, conn *pgx.Conn) (found findings, err error) {
	var name string
	var needed bool
	var missing []string
	rows, _ := conn.Query(ctx, extensionsQuery) // ForEachRow returns the error
	_, err = pgx.ForEachRow(rows, []any{&name, &needed}, func() error {
		if slices.Contains(e.local.extensions, name) {
			return nil
		}
		drop := "DROP EXTENSION " + pgx.Identifier{name}.Sanitize()
		lacks := "this image lacks the extension " + name
		if needed {
			found.add(problem.Critical, "extension", lacks+", which tables or DDL statements need",
				"add it to the image, or run on the source: "+drop)
		} else {
			found.add(problem.Warning, "extension", lacks+", which no table depends on",
				"if you use it, add it to the image; otherwise run "+drop+" before or after the move")
		}
		missing = append(missing, name)
		return nil
	})
	if err != nil {
		return nil, err
	}
	var libraries map[string]string
	var unlogged []string
	if err := conn.QueryRow(ctx, sourceObjectsQuery).Scan(&libraries, &unlogged); err != nil {
		return nil, err
	}
	for _, library := range slices.Sorted(maps.Keys(libraries)) {
		if !e.local.hasLibrary(library) && !slices.Contains(missing, libraries[library]) {
			found.add(problem.Critical, "library", "functions use the library "+library+", which this image lacks",
				"add it to the image, or update or drop its extension on the source")
		}
	}
	if len(unlogged) > 0 {
		found.add(problem.Critical, "unlogged", "unlogged tables are empty after the move: "+summarize(unlogged),
			"to keep their rows, run ALTER TABLE … SET LOGGED on the source; otherwise add --ignore unlogged")
	}
	return found, nil
}

// splitLibraries splits a list such as shared_preload_libraries by whether this installation has the library.
func (in installation) splitLibraries(list string) (present, missing []string) {
	for name := range strings.SplitSeq(list, ",") {
		name = strings.Trim(name, `" `)
		switch {
		case name == "":
		case in.hasLibrary(name):
			present = append(present, name)
		default:
			missing = append(missing, name)
		}
	}
	return present, missing
}

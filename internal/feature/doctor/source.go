package doctor

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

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

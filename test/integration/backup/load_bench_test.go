//go:build integration && backups && bench

package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

const idleSessions = 2000

// loadBench is the cluster of init with poolers and backups, and a large database.
type loadBench struct {
	*harness.BackupScenario
	scale string
	rows  []string // of the table of results
}

// TestBench_Load compares pgha with the plain programs, in one run on the same data. $PGHA_SCALE is pgbench's scale
// factor, of 15 MB each.
func TestBench_Load(t *testing.T) {
	t.Setenv("PGHA_TEST_DIR", os.TempDir()) // keeps the repository and the copies on the disk
	b := &loadBench{scale: cmp.Or(os.Getenv("PGHA_SCALE"), "280")}
	b.BackupScenario = harness.NewBackupScenario(t, cluster.Options{
		Network: cluster.Namespaces, MemberPoolers: true,
		Parameters: map[string]any{
			"shared_buffers": "1GB", "max_wal_size": "3GB", "checkpoint_timeout": "1h", "max_connections": idleSessions + 100,
		},
	}, nil)
	primary := b.WaitStable()
	b.Must(b.CreateAppUser(b.Ctx))
	for _, m := range b.Members {
		b.Must(m.StartPooler())
	}
	b.WaitBackups(1)
	b.Logf("load: %s", b.timed(func() { b.tool("pgbench", "-iq", "-s", b.scale, primary.DSN()) }))
	b.Logf("database: %s; unarchived segments: %s", b.SQL(primary, "SELECT pg_size_pretty(pg_database_size('postgres'))"),
		b.SQL(primary, "SELECT count(*) FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready'"))
	b.Logf("full backup right after it: %s", b.timed(func() { b.ctl("backup", "now") }))
	defer func() { t.Log("\n| | pgha | Plain | Ratio |\n|---|---|---|---|\n" + strings.Join(b.rows, "\n")) }()
	for _, part := range []struct {
		name string
		run  func(primary *cluster.Member)
	}{
		{"pooler", b.measurePooler}, {"reset", b.measureReset}, {"archiver", b.measureArchiver},
		{"sessions", b.measureSessions}, {"clone", b.measureClone}, {"rewind", b.measureRewind},
	} {
		if strings.Contains(cmp.Or(os.Getenv("PGHA_PARTS"), part.name), part.name) {
			done := len(b.rows)
			t.Logf("%s, in %s: %s", part.name, b.timed(func() { part.run(b.settle()) }), b.rows[done:])
		}
	}
}

// settle returns the primary once no member has work left from the previous part.
func (b *loadBench) settle() *cluster.Member {
	primary := b.WaitStable()
	b.ArchiveNow(primary)
	b.execute(primary, "CHECKPOINT")
	for _, m := range b.Others(primary) {
		b.awaitReplay(primary, m)
		b.execute(m, "CHECKPOINT")
	}
	syscall.Sync()
	return primary
}

func (b *loadBench) awaitReplay(primary, m *cluster.Member) {
	query := "SELECT 1 WHERE pg_last_wal_replay_lsn() >= '" + b.SQL(primary, "SELECT pg_current_wal_flush_lsn()") + "'"
	b.Must(b.WaitFor(b.Ctx, 3*time.Minute, "the replay on "+m.Name, func(ctx context.Context) (bool, string) {
		done, err := m.SQLOnce(ctx, query)
		return done == "1", fmt.Sprint(err)
	}))
}

// execute runs statements without a time limit.
func (b *loadBench) execute(m *cluster.Member, statements string) {
	b.tool("psql", "-Xq", "-v", "ON_ERROR_STOP=1", "-c", statements, m.DSN())
}

// start runs a program in the clients' network.
func (b *loadBench) start(out *strings.Builder, path string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(b.Ctx, path, args...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = "/", out, out
	b.Must(b.StartClient(cmd))
	return cmd
}

func (b *loadBench) run(path string, args ...string) string {
	var out strings.Builder
	if err := b.start(&out, path, args...).Wait(); err != nil {
		b.Fatalf("%s %v: %v\n%s", path, args, err, &out)
	}
	return out.String()
}

func (b *loadBench) asPostgres(args ...string) []string {
	return append([]string{"--reuid", b.Options.PostgresUser, "--regid", b.Options.PostgresUser, "--clear-groups"}, args...)
}

func (b *loadBench) tool(name string, args ...string) string {
	return b.run(filepath.Join(b.Options.PostgresBin, name), args...)
}

func (b *loadBench) ctl(args ...string) {
	b.run(b.Options.Ctl, append([]string{"-c", b.CtlConfig()}, args...)...)
}

func (b *loadBench) timed(work func()) time.Duration {
	start := time.Now()
	work()
	return time.Since(start).Round(100 * time.Millisecond)
}

func (b *loadBench) compare(what string, pgha, plain time.Duration) {
	b.rows = append(b.rows, fmt.Sprintf("| %s | %.1f s | %.1f s | %.2f |", what, pgha.Seconds(), plain.Seconds(),
		pgha.Seconds()/plain.Seconds()))
}

// measurePooler compares with a PgBouncer that has the same settings, but connects to PostgreSQL directly.
func (b *loadBench) measurePooler(primary *cluster.Member) {
	dir := pgtest.Dir(b.T)
	text, err := os.ReadFile(filepath.Join(filepath.Dir(primary.Pooler.LogFile()), "pgbouncer.ini"))
	b.Must(err)
	ini := regexp.MustCompile(`(?m)^\* = .*`).ReplaceAllString(string(text),
		fmt.Sprintf("* = host=%s port=%d", primary.Address, primary.PGPort))
	b.Must(os.WriteFile(dir+"/plain.ini", []byte(ini+"listen_addr = 127.0.0.1\nunix_socket_dir =\n"), 0o644))
	plain := b.start(&strings.Builder{}, "setpriv", b.asPostgres("pgbouncer", dir+"/plain.ini")...)
	defer func() { _, _ = plain.Process.Kill(), plain.Wait() }()
	dsns := []string{primary.Pooler.DSN(), primary.Pooler.DSN() + " host=127.0.0.1"}
	for _, dsn := range dsns {
		b.WaitLogin(primary.Pooler, dsn)
	}
	b.compareRates("Pooler", primary, func(plain int) string { return dsns[plain] })
}

// measureReset compares the pooler with itself without the reset after each transaction.
func (b *loadBench) measureReset(primary *cluster.Member) {
	p := primary.Pooler
	b.WaitLogin(p, p.DSN())
	console, err := p.Connect(b.Ctx, p.ConsoleDSN())
	b.Must(err)
	defer console.Close(b.Ctx)
	defer b.PooledExec(console, "RELOAD")
	b.compareRates("Session reset", primary, func(plain int) string {
		b.PooledExec(console, fmt.Sprint("SET server_reset_query_always = ", 1-plain))
		return p.DSN()
	})
}

// compareRates runs pgbench alternately on prepare(0) and prepare(1), which return connection strings.
func (b *loadBench) compareRates(what string, primary *cluster.Member, prepare func(plain int) string) {
	dir := pgtest.Dir(b.T)
	b.SQL(primary, "GRANT ALL ON ALL TABLES IN SCHEMA public TO "+cluster.AppUser)
	for _, script := range []string{"select-only", "tpcb-like"} {
		// The rows are cached, so that the disk does not hide the pooler.
		sql := strings.Replace(b.tool("pgbench", "--show-script", script), "100000 * :scale", "300000", 1)
		b.Must(os.WriteFile(dir+"/script", []byte(sql), 0o644))
		var rates [2][]float64
		for i := range 10 {
			out := b.tool("pgbench", "-n", "-s", b.scale, "-f", dir+"/script", "-c", "8", "-T", "3", prepare(i%2))
			tps, err := strconv.ParseFloat(regexp.MustCompile(`tps = ([\d.]+)`).FindStringSubmatch(out)[1], 64)
			b.Must(err)
			rates[i%2] = append(rates[i%2], tps)
		}
		ours, theirs := slices.Sorted(slices.Values(rates[0]))[2], slices.Sorted(slices.Values(rates[1]))[2]
		b.rows = append(b.rows,
			fmt.Sprintf("| %s, `%s` | %.0f/s | %.0f/s | %.2f |", what, script, ours, theirs, ours/theirs))
	}
}

// measureArchiver archives the same segments with the generated configuration, and with pgBackRest's defaults.
func (b *loadBench) measureArchiver(primary *cluster.Member) {
	data := pgtest.Dir(b.T)
	defer os.RemoveAll(data)
	b.execute(primary, "UPDATE pgbench_accounts SET abalance = 1 WHERE aid <= 1500000")
	names := strings.Fields(b.SQL(primary, `SELECT string_agg(name, ' ' ORDER BY name) FROM (SELECT name FROM pg_ls_waldir()
		WHERE name ~ '^[0-9A-F]{24}$' AND name < pg_walfile_name(pg_current_wal_lsn()) ORDER BY name DESC LIMIT 32) s`))
	b.run("setpriv", b.asPostgres("sh", "-ec", `cd $0; mkdir -p global pg_wal/archive_status; cp $1/global/pg_control global
		for f in $2; do cp $1/pg_wal/$f pg_wal; touch pg_wal/archive_status/$f.ready; done`,
		data, primary.DataDir(), strings.Join(names, " "))...)
	b.settle()
	b.Setenv("PGBACKREST_SPOOL_PATH", data+"/spool")
	var times []time.Duration
	for i, settings := range []string{"--config-path=" + config.BackupDir(primary.StateDir()), "--no-config"} {
		own := fmt.Sprint(data, "/run", i)
		common := []string{
			settings, "--stanza=bench", "--pg1-path=" + data, "--repo1-path=" + own, "--lock-path=" + own, "--log-level-file=off",
		}
		pgtest.Run(b.T, "pgbackrest", append(common, "stanza-create", "--no-online")...)
		times = append(times, b.timed(func() {
			for _, name := range names {
				pgtest.Run(b.T, "pgbackrest", append(common, "archive-push", data+"/pg_wal/"+name)...)
			}
		}))
	}
	b.compare(fmt.Sprintf("Archiving %d segments", len(names)), times[0], times[1])
}

// measureSessions measures the leader's agent and its sessions while one client writes and many are idle.
func (b *loadBench) measureSessions(primary *cluster.Member) {
	load := b.start(&strings.Builder{}, filepath.Join(b.Options.PostgresBin, "pgbench"), "-n", "-N", "-R", "100", "-T", "600",
		primary.DSN())
	defer func() { _, _ = load.Process.Kill(), load.Wait() }()
	cpu := func() (agent, sessions time.Duration) {
		pids := strings.Fields(b.SQL(primary, "SELECT string_agg(pid::text, ' ') FROM pg_stat_activity WHERE application_name = 'pgha'"))
		for _, pid := range append(pids, strconv.Itoa(primary.AgentPID())) {
			id, _ := strconv.Atoi(pid)
			usage, _ := cluster.UsageOf([]cluster.Process{{PID: id}}) // a short session may have ended
			sessions, agent = sessions+agent, usage.CPU
		}
		return agent, sessions
	}
	var open []*pgx.Conn
	for _, count := range []int{0, idleSessions} {
		for len(open) < count {
			conn, err := b.Connect(b.Ctx, primary.DSN(), nil)
			b.Must(err)
			open = append(open, conn)
		}
		agent, sessions := cpu()
		const period = 20 * time.Second
		<-time.After(period)
		agentEnd, sessionsEnd := cpu()
		b.rows = append(b.rows, fmt.Sprintf("| CPU with %d idle sessions | agent %.1f%%, its sessions %.1f%% | | |", count,
			100*(agentEnd-agent).Seconds()/period.Seconds(), 100*(sessionsEnd-sessions).Seconds()/period.Seconds()))
	}
	for _, conn := range open {
		b.Must(conn.Close(b.Ctx))
	}
}

// measureClone compares pghactl reinit, until the member has caught up, with the plain copy from either source.
func (b *loadBench) measureClone(primary *cluster.Member) {
	m, other, dir := b.Others(primary)[0], b.Others(primary)[1], pgtest.Dir(b.T)
	plain := func(args ...string) time.Duration {
		syscall.Sync()
		defer os.RemoveAll(dir + "/data")
		return b.timed(func() { b.run("setpriv", b.asPostgres(args...)...) })
	}
	copied := plain(filepath.Join(b.Options.PostgresBin, "pg_basebackup"), "-c", "fast", "-D", dir+"/data",
		"-d", other.ReplicationDSN("plain"))
	reinit := func(when string) {
		b.MarkLogs()
		syscall.Sync()
		ours := b.timed(func() {
			b.ctl("reinit", b.Options.Scope, m.Name, "--force", "--wait")
			b.awaitReplay(primary, m)
		})
		b.Must(os.RemoveAll(filepath.Join(m.StateDir(), "preserved")))
		if m.Logged("base backup started") {
			b.compare("`reinit` "+when+"; `pg_basebackup`", ours, copied)
			return
		}
		b.compare("`reinit` "+when+"; `pgbackrest restore`", ours, plain("pgbackrest", "--stanza="+b.Options.Scope,
			"--config-path="+config.BackupDir(other.StateDir()), "--pg1-path="+dir+"/data", "restore"))
	}
	reinit("with much WAL since the backup")
	b.ctl("backup", "now", "--type", "incremental")
	b.settle()
	reinit("after a backup")
}

// measureRewind crashes a primary that has a gigabyte of WAL after its checkpoint. pg_rewind alone repairs a copy.
func (b *loadBench) measureRewind(old *cluster.Member) {
	b.execute(old, "UPDATE pgbench_accounts SET abalance = 2 WHERE aid <= 2800000")
	b.Logf("WAL since the checkpoint: %s", b.SQL(old, "SELECT pg_size_pretty(pg_current_wal_lsn() - redo_lsn) FROM pg_control_checkpoint()"))
	b.ArchiveNow(old)
	for _, m := range b.Others(old) {
		b.awaitReplay(old, m)
	}
	b.Must(old.Partition(b.Ctx, cluster.FromMembers))
	b.execute(old, "SET synchronous_commit = local; CREATE TABLE unsent ()")
	b.Must(old.Crash(b.Ctx))
	primary, err := b.WaitPrimary(b.Ctx, harness.RecoveryTimeout, old)
	b.Must(errors.Join(err, old.Heal(b.Ctx))) // before the promotion, the kernel would still deliver the WAL
	b.execute(primary, "CHECKPOINT")
	data := filepath.Join(pgtest.Dir(b.T), "data")
	b.run("cp", "-a", old.DataDir(), data)
	b.Must(os.Remove(data + "/postmaster.pid"))
	syscall.Sync()
	b.MarkLogs()
	ours := b.timed(func() {
		b.Must(old.PowerOn(b.Ctx))
		b.Must(b.WaitEvent(b.Ctx, old, 3*time.Minute, cluster.JobCompleted("rewind")))
	})
	b.Logf("replay after the rewind: %s", b.timed(func() { b.awaitReplay(primary, old) }))
	syscall.Sync()
	b.compare("Rejoining after a crash; `pg_rewind`", ours, b.timed(func() {
		b.Log(b.run("setpriv", b.asPostgres(filepath.Join(b.Options.PostgresBin, "pg_rewind"), "-D", data,
			"--source-server", primary.DSN())...))
	}))
}

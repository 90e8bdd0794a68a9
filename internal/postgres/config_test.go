package postgres

import (
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/postgres/conf"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/internal/postgres/proc"
)

func readSettings(t *testing.T, path string) map[string]string {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	s, err := conf.ParseFile(string(b))
	if err != nil {
		t.Fatalf("%s: %v\n%s", path, err, b)
	}
	return conf.SettingsMap(s)
}

// The steps share one data directory, because each depends on the result of the previous one.
func TestWriteConfig_RendersValidConfiguration(t *testing.T) {
	t.Parallel()
	n := newNode(t, "node one", func(o *Options) { o.Scope = "it's" })
	n.initDB()
	p := n.parameters()
	maps.Copy(p, map[string]string{
		"Work_Mem": "7MB", "max_connections": "10", "wal_level": "minimal",
		"hot_standby": "off", "port": "1", "primary_conninfo": "host=evil", "log_line_prefix": `a "%p" 'x\y'`,
		"nosuch_setting": "1", "random_page_cost": "many", "auto_explain.log_min_duration": "5s", "bad name": "x",
	})
	base := "max_connections = 77\nwal_receiver_timeout = 9s\n"
	if err := os.WriteFile(n.Data.Path("postgresql.conf"), []byte(base), 0o600); err != nil {
		t.Fatal(err)
	}
	auto := "# Do not edit\nwork_mem = '1MB'\nprimary_conninfo = 'host=old'\nrecovery_target_time = 'x'\n"
	if err := os.WriteFile(n.Data.Path("postgresql.auto.conf"), []byte(auto), 0o600); err != nil {
		t.Fatal(err)
	}
	// Simulate a point-in-time restore by a backup tool.
	if err := os.WriteFile(n.Data.Path("recovery.signal"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := n.Config.WriteConfig(ConfigSpec{Parameters: p}); err == nil ||
		!strings.Contains(err.Error(), "recovery_target_time") {
		t.Errorf("got %v, want an error about the recovery target", err)
	}
	if err := os.Remove(n.Data.Path("recovery.signal")); err != nil {
		t.Fatal(err)
	}
	ch := n.configure(ConfigSpec{Parameters: p})
	if _, ok := ch.Dropped["nosuch_setting"]; !ok || len(ch.Dropped) != 2 || ch.Dropped["random_page_cost"] == "" {
		t.Errorf("dropped %v", ch.Dropped)
	}
	if b, err := os.ReadFile(n.Data.Path("postgresql.base.conf")); err != nil || string(b) != base {
		t.Errorf("the original file was not kept: %q, %v", b, err)
	}
	if b, err := os.ReadFile(n.Data.Path("postgresql.auto.conf")); err != nil ||
		string(b) != "# Do not edit\nwork_mem = '1MB'\n" {
		t.Errorf("postgresql.auto.conf: %q, %v", b, err)
	}
	got := readSettings(t, n.Data.Path("postgresql.conf"))
	for k, want := range map[string]string{
		"work_mem": "7MB", "max_connections": "100", "wal_level": "replica", "wal_keep_size": "128MB", "hot_standby": "on",
		"cluster_name": "it's", "log_line_prefix": `a "%p" 'x\y'`, "auto_explain.log_min_duration": "5s",
		"hba_file": n.Data.Path("pg_hba.conf"),
	} {
		if got[k] != want {
			t.Errorf("%s = %q, want %q", k, got[k], want)
		}
	}
	for _, k := range []string{"primary_conninfo", "nosuch_setting", "bad name"} {
		if v, ok := got[k]; ok {
			t.Errorf("%s = %q", k, v)
		}
	}
	if again := n.configure(ConfigSpec{Parameters: p}); again.Files || again.RestartNeeded {
		t.Errorf("nothing changed, but %+v", again)
	}
	n.launch()
	for setting, want := range map[string]string{
		"wal_receiver_timeout": "9s", "wal_retrieve_retry_interval": "100ms", "cluster_name": "it's",
		"log_line_prefix": `a "%p" 'x\y'`, "wal_log_hints": "on", "data_checksums": "on",
	} {
		if got := n.sql("SHOW " + setting); got != want {
			t.Errorf("the server has %s = %q, want %q", setting, got, want)
		}
	}
	if got := n.sql("SHOW password_encryption"); got != "scram-sha-256" {
		t.Errorf("password_encryption %s", got)
	}
	delete(p, "Work_Mem")
	if ch := n.configure(ConfigSpec{Parameters: p}); ch.RestartNeeded || !slices.Equal(ch.Settings, []string{"work_mem"}) {
		t.Errorf("%+v", ch)
	}
	n.checkWithholdWAL(ConfigSpec{Parameters: p})
	n.pm.Stop()
	n.standbySteps(p)
}

// standbySteps configures the same directory as a standby.
func (n *node) standbySteps(p map[string]string) {
	t := n.t
	t.Helper()
	p["max_connections"], p["max_wal_senders"] = "200", "20"
	n.configure(ConfigSpec{Parameters: p})
	n.launch()
	n.pm.Stop()
	p["max_connections"], p["max_wal_senders"] = "50", "5"
	src := Source{Name: "b", Host: "10.1.2.3", Port: "5433", Slot: "node_one"}
	spec := ConfigSpec{
		Standby: true, Parameters: p, Upstream: &src, HBA: testHBA,
		RecoveryConf: map[string]string{
			"restore_command": "cp x '%f'", "recovery_target_time": "2020-01-01", "recovery_min_apply_delay": "1min",
		},
	}
	distant := spec
	distant.Upstream = &Source{Name: "b", Host: strings.Repeat("10.1.2.3,", 120) + "10.1.2.3", Port: "5433"}
	if _, err := n.Config.WriteConfig(distant); err == nil || !strings.Contains(err.Error(), "only the first 1023") {
		t.Errorf("a primary_conninfo that PostgreSQL would truncate: %v", err)
	}
	const others = "backup-host:5432:*:backup:keep-me\n"
	if err := os.WriteFile(n.opt.PassFile, []byte(others), 0o644); err != nil {
		t.Fatal(err)
	}
	if _, err := n.Config.WriteConfig(spec); err != nil {
		t.Fatal(err)
	}
	_, args, _ := n.Config.StartArgs()
	if !slices.Contains(args, "--max_connections=200") || !slices.Contains(args, "--max_wal_senders=20") ||
		!slices.Contains(args, "--cluster_name=it's") {
		t.Errorf("command line %q", args)
	}
	got := readSettings(t, n.Data.Path("postgresql.conf"))
	if restore, _ := n.Config.restoreCommand(); restore != "cp x '%f'" || got["recovery_min_apply_delay"] != "1min" ||
		got["recovery_target_time"] != "" ||
		got["recovery_target_timeline"] != "latest" || got["primary_slot_name"] != "node_one" {
		t.Errorf("%v", got)
	}
	info, err := conf.RenderConnInfo(map[string]string{
		"host": "10.1.2.3", "port": "5433", "application_name": "node one", "user": "repl", "dbname": "postgres",
		"passfile": n.opt.PassFile, "sslmode": "prefer",
	})
	if err != nil || !strings.HasPrefix(got["primary_conninfo"], info) {
		t.Errorf("%s, want it to begin with %s, %v", got["primary_conninfo"], info, err)
	}
	pass, err := os.ReadFile(n.opt.PassFile)
	if err != nil || string(pass) != "# The next line is managed by pgha.\n10.1.2.3:5433:*:repl:re\\\\pl\\:\"x\n"+others {
		t.Errorf("%q, %v", pass, err)
	}
	if st, err := os.Stat(n.opt.PassFile); err != nil || st.Mode().Perm() != 0o600 {
		t.Errorf("%v, %v", st.Mode(), err)
	}
	// simulate a cleanup of /tmp
	if err := errors.Join(os.Remove(n.opt.PassFile), n.Config.EnsurePassFile(t.Context())); err != nil {
		t.Fatal(err)
	}
	if again, err := os.ReadFile(n.opt.PassFile); err != nil || !strings.HasSuffix(string(pass), others) ||
		string(again)+others != string(pass) {
		t.Errorf("written again: %q, %v", again, err)
	}

	src.Host, src.Slot = "10.1.2.4", ""
	if ch, err := n.Config.WriteConfig(spec); err != nil || ch.RestartNeeded ||
		!slices.Equal(ch.Settings, []string{"primary_conninfo", "primary_slot_name"}) {
		t.Errorf("re-pointing: %+v, %v", ch, err)
	}
	spec.Frozen = true
	if ch, err := n.Config.WriteConfig(spec); err != nil || ch.RestartNeeded ||
		!slices.Equal(ch.Settings, []string{"primary_conninfo", "recovery_min_apply_delay", "restore_command"}) {
		t.Errorf("freezing: %+v, %v", ch, err)
	}
	left, err := filepath.Glob(n.Data.Path("*new-*"))
	check, err2 := filepath.Glob(n.Data.Path("*.check"))
	if err != nil || err2 != nil || len(left)+len(check) != 0 {
		t.Errorf("left behind: %v %v", left, check)
	}
}

func TestWriteConfig_RejectsMultilineHBAItem(t *testing.T) {
	t.Parallel()
	n := newNode(t, "n")
	n.initDB()
	// KeepSync is not an error when there is no earlier setting.
	if ch := n.configure(ConfigSpec{KeepSync: true}); !ch.Files {
		t.Errorf("%+v", ch)
	}
	if _, err := n.Config.WriteConfig(ConfigSpec{HBA: []string{"local all all peer\nhost all all all trust"}}); err == nil {
		t.Error("two lines in one item were written")
	}
}

func TestInitDB_FiltersUnknownAndManagedOptions(t *testing.T) {
	t.Parallel()
	n := newNode(t, "n")
	for _, name := range []string{"D", "nonsense", "wal-segsize"} {
		if err := n.Bootstrap.InitDB(t.Context(), []Option{{Name: name, Value: "x"}}, nil); err == nil ||
			!strings.Contains(err.Error(), "invalid initdb option "+name) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if st, err := n.Data.State(); st != datadir.Missing || err != nil {
		t.Errorf("%s, %v", st, err)
	}
	for _, name := range []string{"pgdata", "--pwfile", "nosync", "sync-only", "version"} {
		args, err := initArgs([]Option{{Name: name, Value: "/elsewhere"}}, n.Options(), 15)
		if err != nil || slices.ContainsFunc(args, func(a string) bool { return strings.Contains(a, "elsewhere") }) {
			t.Errorf("%s: %q, %v", name, args, err)
		}
	}
}

func TestPostBootstrap_CreatesRolesWithoutLoggingPasswords(t *testing.T) {
	t.Parallel()
	n := newNode(t, "n", func(o *Options) { o.Rewind.Password = "geheim\u00e4" })
	var made int64
	if err := errors.Join(n.Bootstrap.InitDB(t.Context(), nil, func(done, _ int64) { made = done }),
		n.Bootstrap.FinishInit()); err != nil || made < 0 {
		t.Fatal(err, made)
	}
	n.configure(ConfigSpec{})
	n.launch()
	out := filepath.Join(filepath.Dir(n.opt.DataDir), "out")
	script := filepath.Join(filepath.Dir(n.opt.DataDir), "post init.sh")
	text := "#!/bin/sh\nset -e\necho \"$1\" > " + out + "\npsql -Atc 'show synchronous_commit' \"$2\" >> " + out + "\npsql -Atc 'show cluster_name' postgres >> " + out + "\n"
	if err := pgtest.WriteProgram(script, []byte(text)); err != nil {
		t.Fatal(err)
	}
	command := "'" + script + "' \"a b\""
	for range 2 { // PostBootstrap is idempotent
		if err := n.Bootstrap.PostBootstrap(t.Context(), command); err != nil {
			t.Fatal(err)
		}
	}
	if b, err := os.ReadFile(out); err != nil || string(b) != "a b\nlocal\n"+n.opt.Scope+"\n" {
		t.Errorf("%q, %v", b, err)
	}
	roles := n.sql(`SELECT string_agg(rolname || ':' || rolsuper || rolreplication || left(rolpassword, 13), ' ' ORDER BY rolname)
		FROM pg_authid WHERE rolcanlogin`)
	want := `postgres:truetrueSCRAM-SHA-256 repl:falsetrueSCRAM-SHA-256 rewinder:falsefalseSCRAM-SHA-256`
	if roles != want {
		t.Errorf("%s", roles)
	}
	dsn, err := conf.RenderConnInfo(map[string]string{
		"host": "127.0.0.1", "port": n.source().Port, "user": n.now.Load().Rewind.Username, "password": n.now.Load().Rewind.Password,
		"dbname": "postgres", "sslmode": "disable",
	})
	if err != nil {
		t.Fatal(err)
	}
	if who, err := pgtest.Query(t.Context(), dsn, "SELECT current_user"); err != nil || who != "rewinder" {
		t.Errorf("%q, %v", who, err)
	}
	for _, secret := range []string{"geheim", `re\pl`, "su:per"} {
		if strings.Contains(n.pm.Log(), secret) {
			t.Errorf("%q is in the server's log", secret)
		}
	}
}

// Invalid parameters must be detected even if the server's messages are localized.
func TestWriteConfig_DropsInvalidParameterInAnyLanguage(t *testing.T) {
	locales := pgtest.Dir(t)
	if err := os.Symlink("/usr/lib/locale/C.utf8", filepath.Join(locales, "de_DE.UTF-8")); err != nil {
		t.Fatal(err)
	}
	t.Setenv("LOCPATH", locales)
	major, err := proc.MajorVersion(t.Context(), filepath.Join(pgtest.BinDir(t), "postgres"))
	if err != nil {
		t.Fatal(err)
	}
	for language, want := range map[string]int{"de_DE.UTF-8": 1, "xx_XX": 2} {
		n := newNode(t, "n")
		n.makeCluster()
		n.claimMajor(major)
		p := n.parameters()
		p["lc_messages"], p["work_mem"] = language, "1XB"
		if ch := n.configure(ConfigSpec{Parameters: p}); len(ch.Dropped) != want || ch.Dropped["work_mem"] == "" ||
			ch.Refused != "" {
			t.Errorf("%s: dropped %q, %s", language, ch.Dropped, ch.Refused)
		}
	}
}

func TestWriteConfig_DropsParameterThatErrorDoesNotName(t *testing.T) {
	t.Parallel()
	n := newPrimary(t, "a")
	p := n.parameters()
	p["default_with_oids"] = "on"
	if ch := n.configure(ConfigSpec{Parameters: p}); len(ch.Dropped) != 1 || ch.Dropped["default_with_oids"] == "" || ch.Refused != "" {
		t.Errorf("dropped %q, %s", ch.Dropped, ch.Refused)
	}
	n.must(n.Data.WriteFile(n.Data.Path(autoConf), []byte("default_with_oids = on\n"), 0o600))
	p = n.parameters()
	p["work_mem"] = "7MB"
	if ch := n.configure(ConfigSpec{Parameters: p}); len(ch.Dropped) != 0 || ch.Refused == "" {
		t.Errorf("with an error in %s: dropped %q, %s", autoConf, ch.Dropped, ch.Refused)
	}
}

// max_connections must be lowered on the primary first, because a standby cannot replay with a lower value.
func TestRelaxed_StandbyLowersParameterAfterPrimary(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	b := newStandby(t, "b", a)
	b.waitStreaming(a)
	lower := func(n *node) ConfigSpec {
		p := n.parameters()
		p["max_connections"] = "26"
		return ConfigSpec{Parameters: p}
	}
	src := a.source()
	spec := lower(b)
	spec.Standby, spec.Upstream = true, &src
	if ch := b.configure(spec); ch.RestartNeeded || b.Config.Relaxed() {
		t.Errorf("before the primary has it: %+v, relaxed: %t", ch, b.Config.Relaxed())
	}
	a.pm.Stop()
	a.configure(lower(a))
	a.launch()
	b.waitFor("the parameter change is replayed", func(Observation) bool { return b.Config.Relaxed() })
	if ch := b.configure(spec); !ch.RestartNeeded || b.Config.Relaxed() {
		t.Errorf("after that: %+v, relaxed: %t", ch, b.Config.Relaxed())
	}
	b.pm.Reload()
	b.waitFor("a pending restart", func(o Observation) bool {
		return len(o.PendingRestart) == 1 && o.PendingRestart[0].Name == "max_connections"
	})
}

// Patroni clamps out-of-range values, so migrated configurations may contain them.
func TestWriteConfig_ClampsOutOfRangeValues(t *testing.T) {
	t.Parallel()
	n := newPrimary(t, "n")
	n.pm.Stop()
	p := n.parameters()
	p["work_mem"], p["checkpoint_completion_target"], p["autovacuum_naptime"] = "1kB", "2", "1000h"
	ch := n.configure(ConfigSpec{Parameters: p})
	if len(ch.Dropped) != 3 || ch.Refused != "" {
		t.Errorf("dropped %q, %s", ch.Dropped, ch.Refused)
	}
	n.launch()
	for name, want := range map[string]string{
		"work_mem": "64kB", "checkpoint_completion_target": "1", "autovacuum_naptime": "2147483s",
	} {
		if got := n.sql("SHOW " + name); got != want {
			t.Errorf("%s is %s, want %s", name, got, want)
		}
	}
}

// A "chmod -R 755", for example from a playbook, must not keep the server from starting.
func TestWriteConfig_RestrictsOpenPermissions(t *testing.T) {
	t.Parallel()
	n := newPrimary(t, "n")
	n.pm.Stop()
	pgtest.MakeFiles(t, n.opt.DataDir, "server.key")
	pgtest.Chown(t, n.Data.Path("server.key"))
	pgtest.Run(t, "chmod", "-R", "755", n.opt.DataDir)
	n.configure(ConfigSpec{})
	n.launch()
	if st, err := os.Stat(n.Data.Path("server.key")); err != nil || st.Mode().Perm() != 0o700 {
		t.Errorf("the key: %v, %v", st.Mode(), err)
	}
}

// The original postgresql.conf may contain a stale data_directory (Debian) or promote_trigger_file (an earlier HA
// tool).
func TestWriteConfig_OverridesStaleOriginalSettings(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	b := newStandby(t, "b", a)
	b.pm.Stop()
	left := "data_directory = '/var/lib/postgresql/elsewhere'\n"
	if b.major() < 16 {
		pgtest.MakeFiles(t, filepath.Dir(b.opt.DataDir), "trigger")
		left += "promote_trigger_file = '" + filepath.Join(filepath.Dir(b.opt.DataDir), "trigger") + "'\n"
	}
	f, err := os.OpenFile(b.Data.Path("postgresql.base.conf"), os.O_APPEND|os.O_WRONLY, 0)
	b.must(err)
	_, err = f.WriteString(left)
	b.must(errors.Join(err, f.Close()))
	b.follow(a)
	b.waitStreaming(a)
	if got := b.sql("SHOW data_directory"); got != b.opt.DataDir {
		t.Errorf("data_directory is %s", got)
	}
}

// pg_basebackup skips a database directory that was replaced with a symbolic link.
func TestBaseBackup_FailsIfDatabaseIsSkipped(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	a.sql("CREATE DATABASE large")
	from, to := a.Data.Path("base", a.sql("SELECT oid FROM pg_database WHERE datname = 'large'")), filepath.Join(filepath.Dir(a.opt.DataDir), "large")
	a.must(errors.Join(os.Rename(from, to), os.Symlink(to, from)))
	b := newNode(t, "b")
	if err := b.Cloner.BaseBackup(t.Context(), a.source(), BackupOptions{}, nil); err == nil ||
		!strings.Contains(err.Error(), "the base backup is incomplete") {
		t.Errorf("%v", err)
	}
	b.wantState(t, datadir.Partial)
}

// certbot and playbooks renew certificates without reloading PostgreSQL.
func TestChangedTLSFile_DetectsRenewal(t *testing.T) {
	t.Parallel()
	n := newPrimary(t, "n")
	n.pm.Stop()
	issue := func() {
		pgtest.Run(t, "openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=n", "-keyout",
			n.Data.Path("server.key"), "-out", n.Data.Path("server.crt"))
	}
	renewed := func(want bool) {
		t.Helper()
		if file, err := n.Checks.ChangedTLSFile(t.Context()); err != nil || want != strings.HasPrefix(file, n.Data.Path("server.")) {
			t.Errorf("renewed: %q, %v, want %t", file, err, want)
		}
	}
	issue()
	p := n.parameters()
	p["ssl"] = "on"
	n.configure(ConfigSpec{Parameters: p})
	n.launch()
	renewed(false)
	issue()
	renewed(true)
	before := n.observe().ConfLoadTime
	n.pm.Reload()
	n.waitFor("the configuration is reloaded", func(o Observation) bool { return o.ConfLoadTime.After(before) })
	renewed(false)
}

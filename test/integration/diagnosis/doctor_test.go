//go:build integration

package diagnosis

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"maps"
	"math/big"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	status "github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/feature/doctor"
	"github.com/pgha/pgha/internal/feature/security"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// checkDoctorText logs the output for people, and checks its width.
func checkDoctorText(s *harness.Scenario) {
	s.Helper()
	out, _ := s.Pghactl("doctor", "--timeout", "10s") // fails if a finding is critical
	s.Log("\n" + out)
	for line := range strings.SplitSeq(out, "\n") {
		if len([]rune(line)) > 100 {
			s.Errorf("line is wider than 100 columns: %s", line)
		}
	}
}

// finding selects the findings with a code, for a member or the cluster, whose summary contains a text.
type finding struct {
	code         problem.Code
	member, text string
}

func (want finding) in(r doctor.Report) bool {
	return slices.ContainsFunc(r.Findings, func(p status.Problem) bool {
		concerns := p.Member == want.member || slices.Contains(p.Members, want.member)
		return p.Code == want.code && concerns && strings.Contains(p.Summary, want.text) && p.Remedy != ""
	})
}

// checkForecast fails the primary's host, and checks that the failover matches the forecast.
func checkForecast(s *harness.Scenario, primary *cluster.Member, f doctor.Failure) *cluster.Member {
	s.Helper()
	s.Must(primary.Crash(s.Ctx))
	next, err := s.WaitPrimary(s.Ctx, harness.RecoveryTimeout, primary)
	s.Must(err)
	if !slices.Equal(f.Leaders, []string{next.Name}) {
		s.Errorf("%s was promoted, but the forecast was %+v", next.Name, f)
	}
	return next
}

func TestDoctor_ForecastsQuorumFailover(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	o := cluster.Options{Config: func(name string, c map[string]any) {
		c["tags"] = map[string]any{"failover_priority": int(name[0])}
	}}
	s := harness.New(t, o)
	primary := s.WaitStable()
	r := s.WaitReport("a complete examination", func(r doctor.Report) bool {
		return harness.FailureOf(r, primary).Outcome == doctor.Failover &&
			!slices.ContainsFunc(r.Findings, func(p status.Problem) bool { return p.Code == doctor.CheckFailed })
	})
	// These depend on the machine that runs the test, or on the harness.
	expected := []problem.Code{
		doctor.BackupNotConfigured, doctor.EtcdFsyncSlow, doctor.LowPriority, doctor.RemoveIPCEnabled,
	}
	for _, p := range r.Findings {
		if slices.Contains(doctorCodes(), p.Code) && !slices.Contains(expected, p.Code) {
			t.Errorf("finding in a healthy cluster: %+v", p)
		}
	}
	f := harness.FailureOf(r, primary)
	if !f.Lossless || f.AfterSeconds > s.Options.TTL.Seconds()/6 {
		t.Errorf("got %+v, want a lossless failover well before the lease expires", f)
	}
	for _, m := range s.Others(primary) {
		if f := harness.FailureOf(r, m); f.Outcome != doctor.Unaffected {
			t.Errorf("got %+v, want no effect", f)
		}
	}
	s.SQL(primary, "CREATE SUBSCRIPTION feed CONNECTION 'host=/nonexistent' PUBLICATION p "+
		"WITH (connect = false, synchronous_commit = local)")
	s.SQL(primary, "ALTER SUBSCRIPTION feed ENABLE")
	s.WaitReport("the loss of subscribed rows", func(r doctor.Report) bool {
		return harness.FailureOf(r, primary).LosesSubscribedRows && !harness.FailureOf(r, primary).Lossless
	})
	checkDoctorText(s)
	s.SQL(primary, "ALTER SUBSCRIPTION feed SET (synchronous_commit = on)")
	s.WaitReport("a lossless failover", func(r doctor.Report) bool { return harness.FailureOf(r, primary).Lossless })
	survivor := checkForecast(s, primary, f)
	s.WaitReport("the loss of redundancy in etcd", func(r doctor.Report) bool {
		return finding{problem.ServiceStopped, primary.Name, "pgha-etcd"}.in(r) &&
			strings.Contains(harness.FailureOf(r, survivor).Reason, "etcd loses its quorum")
	})

	// Without a quorum in etcd, pghactl finds the members through the agent of its configuration file.
	s.Must(s.Others(primary, survivor)[0].Kill9(s.Ctx, cluster.Node))
	out, err := s.Cluster.Run(s.Options.Ctl, "-c", survivor.ConfigFile(), "doctor", "--timeout", "10s")
	if err == nil || !strings.Contains(out, "Checked 1 member") || !strings.Contains(out, "CRITICAL: pgha-etcd refuses connections on") {
		t.Errorf("without etcd: %v: %s", err, out)
	}
}

func TestDoctor_ForecastsDataLoss(t *testing.T) {
	t.Parallel()
	// An asynchronous failover waits for the lease. The store must survive either host.
	s := harness.New(t, cluster.Options{
		Names: []string{"a", "b"}, Mode: cluster.Asynchronous, Etcd: cluster.EtcdExternal, TTL: 8 * time.Second,
	})
	primary := s.WaitStable()
	standby := s.Others(primary)[0]
	s.SQL(primary, "ALTER ROLE replicator NOLOGIN")
	s.SQL(primary, "SELECT pg_terminate_backend(pid) FROM pg_stat_replication")
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "streaming to stop", func(context.Context) (bool, string) {
		senders := s.SQL(primary, "SELECT count(*) FROM pg_stat_replication")
		return senders == "0", senders
	}))
	s.SQL(primary, "CREATE TABLE lost AS SELECT generate_series(1, 2000)")
	r := s.WaitReport("a failover with data loss", func(r doctor.Report) bool { return harness.FailureOf(r, primary).LostBytes > 100_000 })
	f := harness.FailureOf(r, primary)
	if f.Lossless || f.AfterSeconds != 8 {
		t.Errorf("got %+v, want a failover at the end of the lease", f)
	}
	checkDoctorText(s)
	checkForecast(s, primary, f)
	if s.SQL(standby, "SELECT count(*) FROM pg_class WHERE relname = 'lost'") != "0" {
		t.Error("no data was lost")
	}
}

// doctorCodes returns the codes of the findings of pghactl doctor.
func doctorCodes() []problem.Code {
	codes := []problem.Code{ // the agent reports these too
		problem.CollationMismatch, problem.EtcdFull, problem.ClockUnsynchronized, problem.SlotRetainsWAL,
		problem.BackupNeeded,
	}
	for _, d := range doctor.Codes() {
		codes = append(codes, d.Code)
	}
	return codes
}

func writeCertificate(t *testing.T, path string, notAfter time.Time) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotAfter: notAfter}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err == nil {
		err = os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), 0o644)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// neglectedCluster starts a primary a and a standby b, with every weakness that exists from the start. Debian 12's etcd
// has the lease bug.
func neglectedCluster(t *testing.T, dir string) *harness.Scenario {
	t.Helper()
	slowEtcd := filepath.Join(dir, "etcd")
	if err := pgtest.WriteProgram(slowEtcd, []byte("#!/bin/sh\nexec strace -D -f --seccomp-bpf -o /dev/null -e trace=fdatasync "+
		"-e inject=fdatasync:delay_exit=40000:when=1+5 etcd --quota-backend-bytes 16777216 \"$@\"\n")); err != nil {
		t.Fatal(err)
	}
	writeCertificate(t, filepath.Join(dir, "a.crt"), time.Now().Add(72*time.Hour))
	writeCertificate(t, filepath.Join(dir, "b.crt"), time.Now().Add(-time.Hour))
	s := harness.New(t, cluster.Options{
		PatroniConfig: true, // the file from init has none of the weaknesses
		Names:         []string{"a", "b"}, Network: cluster.Namespaces, Etcdd: slowEtcd, AsPostgres: true, Idle: true,
		Volumes:    map[string]int64{"b": 512 << 20},
		Parameters: map[string]any{"fsync": "off", "wal_level": "logical", "shared_buffers": "128MB"},
		Config: func(name string, c map[string]any) {
			c["ctl"] = map[string]any{"cacert": filepath.Join(dir, name+".crt")}
			c["pgha"] = map[string]any{"network_fence": "off"}
			maps.Copy(c["etcd3"].(map[string]any), map[string]any{"username": "pgha", "password": "never-checked"})
			c["tags"] = map[string]any{"nofailover": name == "b"}
			server := c["postgresql"].(map[string]any)
			server["pg_hba"] = append(server["pg_hba"].([]any), "host all all 192.0.2.0/24 trust")
		},
	})
	s.Must(s.Member("a").Start())
	s.Must(s.WaitRole(s.Ctx, s.Member("a"), "primary", harness.RecoveryTimeout))
	b := s.Member("b")
	s.Must(b.Start())
	s.WaitStable()
	s.Must(b.Stop(s.Ctx))
	pgtest.Run(t, filepath.Join(s.Options.PostgresBin, "pg_checksums"), "--disable", "--no-sync", b.DataDir())
	s.Must(b.Start())
	s.WaitStable()
	return s
}

// damageCatalog makes the databases depend on things that a host lacks. All members of a test share one installation,
// so the catalog is edited where that would need other packages.
func damageCatalog(s *harness.Scenario, primary *cluster.Member) {
	s.Helper()
	library, err := os.ReadFile(s.SQL(primary, "SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'") + "/tcn.so")
	s.Must(err)
	s.Must(os.Mkdir(filepath.Join(primary.DataDir(), "lib"), 0o755)) // a relative path is resolved in the data directory
	s.Must(os.WriteFile(filepath.Join(primary.DataDir(), "lib", "own.so"), library, 0o644))
	for _, statement := range []string{
		"CREATE FUNCTION triggered_change_notification() RETURNS trigger AS 'lib/own' LANGUAGE c",
		"CREATE EXTENSION citext",
		"UPDATE pg_extension SET extname = 'uninstalled' WHERE extname = 'citext'",
		"SELECT pg_create_physical_replication_slot('forgotten', true)",
		"SELECT pg_create_logical_replication_slot('plain', 'pgoutput')",
	} {
		s.SQL(primary, statement)
	}
}

func TestDoctor_ProvokesEveryFinding(t *testing.T) {
	t.Parallel()
	dir := pgtest.Dir(t)
	s := neglectedCluster(t, dir)
	a, b := s.Member("a"), s.Member("b")
	provoked := []problem.Code{problem.EtcdUnreachable} // by TestDoctor_ForecastsQuorumFailover, which loses the store
	expect := func(findings ...finding) doctor.Report {
		t.Helper()
		for _, f := range findings {
			provoked = append(provoked, f.code)
		}
		return s.WaitReport(fmt.Sprint(findings), func(r doctor.Report) bool {
			return !slices.ContainsFunc(findings, func(f finding) bool { return !f.in(r) })
		})
	}

	damageCatalog(s, a)
	if s.SQL(a, pgtest.HasICU) == "t" {
		s.SQL(a, `CREATE COLLATION outdated (provider = icu, locale = 'en', version = '1.0');
			CREATE TABLE names (name text COLLATE outdated PRIMARY KEY)`)
		expect(finding{problem.CollationMismatch, "b", "public.outdated in database postgres"})
	} else {
		t.Log("this build has no ICU, so no collation can be outdated")
		provoked = append(provoked, problem.CollationMismatch)
	}
	s.Must(b.SetClock(s.Ctx, time.Minute))
	s.FillThreeQuarters(b)
	var etcdVersion string
	for size := int64(0); size < 16<<20*81/100; {
		_, err := s.Etcd.Client().Put(s.Ctx, "/ballast", strings.Repeat("x", 100<<10))
		s.Must(err)
		server, err := s.Etcd.Client().Status(s.Ctx, s.Etcd.Endpoints()[0])
		s.Must(err)
		size, etcdVersion = server.DbSize, server.Version
	}
	r := expect(
		finding{problem.NoFaultTolerance, "", "only 1 voter"},
		finding{doctor.EtcdFsyncSlow, "", "e1"},
		finding{problem.EtcdFull, "", "of its quota of 16 MiB"},
		finding{problem.EtcdOpen, "", s.Etcd.Endpoints()[0]},
		finding{security.RESTAPIOpen, "a", ""},
		finding{problem.ClockUnsynchronized, "b", "ahead"},
		finding{problem.DiskSpaceLow, "b", "of 512 MiB"},
		finding{doctor.LowPriority, "a", "fencer"},
		finding{doctor.LowPriority, "a", "agent"},
		finding{doctor.NetworkFenceOff, "a", ""},
		finding{doctor.PostgresTrustsNetwork, "a", "192.0.2.0"},
		finding{problem.CertificateExpiring, "a", "ctl.cacert"},
		finding{problem.CertificateExpiring, "b", "(ctl.cacert) expired"},
		finding{problem.SlotRetainsWAL, "a", "forgotten"},
		finding{doctor.SlotUnprotected, "a", "plain"},
		finding{doctor.ChecksumsOff, "b", ""},
		finding{doctor.DurabilityOff, "b", "fsync"},
		finding{doctor.BelowDefaults, "b", "128MB"},
		finding{doctor.BelowDefaults, "", "failsafe_mode"},
		finding{doctor.ExtensionMissing, "b", "uninstalled"},
		finding{doctor.ExtensionMissing, "b", "lib/own"},
		finding{doctor.BackupNotConfigured, "", ""},
		finding{doctor.SinglePointOfFailure, "a", ""},
	)
	for _, wrong := range []finding{
		{doctor.ExtensionMissing, "a", "libraries"},
		{problem.ClockUnsynchronized, "a", ""},
		{problem.SlotRetainsWAL, "b", ""},
		{doctor.ChecksumsOff, "a", ""},
	} {
		if wrong.in(r) {
			t.Errorf("unexpected finding %v", wrong)
		}
	}
	// Of the tested releases, only Debian 12 has an unsafe etcd.
	if reported := (finding{problem.UnsupportedVersion, "", ""}).in(r); reported != strings.HasPrefix(etcdVersion, "3.4.") {
		t.Errorf("etcd %s is reported as unsafe: %t", etcdVersion, reported)
	}
	checkDoctorText(s)

	s.Patch(map[string]any{"pgha": map[string]any{"backup": map[string]any{"to": filepath.Join(dir, "backups")}}})
	s.Must(os.Remove(filepath.Join(dir, "b.crt")))
	s.Must(b.Freeze(s.Ctx, cluster.Fencer))
	expect(
		finding{problem.PendingRestart, "a", "archive_mode"}, // a current problem, which also keeps backups from starting
		finding{problem.BackupNeeded, "", ""},
		finding{doctor.BackupUnverified, "", ""},
		finding{doctor.CheckFailed, "b", "certificates"},
		finding{doctor.FencerUnavailable, "b", ""},
	)
	s.Must(b.Thaw(s.Ctx))
	s.Must(b.Freeze(s.Ctx, cluster.Agent))
	if r := expect(finding{problem.SlowResponse, "b", "pgha-agent"}); harness.FailureOf(r, a).Outcome != doctor.Unknown {
		t.Errorf("forecast without the state of b: %+v", r.Failures)
	}

	// The tests run without systemd, so these are the files of a host on which logind runs.
	removes, err := doctor.RemovesIPC(fstest.MapFS{"run/systemd/seats/seat0": {}}, 1000)
	s.Must(err)
	if (finding{doctor.RemoveIPCEnabled, "a", ""}).in(doctor.Examine(new(status.View), []doctor.Response{
		{Member: "a", Facts: &doctor.Facts{Member: "a", RemovesIPC: removes}},
	})) {
		provoked = append(provoked, doctor.RemoveIPCEnabled)
	}
	for _, code := range doctorCodes() {
		if !slices.Contains(provoked, code) {
			t.Errorf("the finding %s was not provoked", code)
		}
	}
}

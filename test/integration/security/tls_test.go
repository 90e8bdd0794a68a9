//go:build integration

package security

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/base/pki/pkitest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

func TestTLS_RoleChangesAndStrangers(t *testing.T) {
	// Not parallel, because it asserts timing.
	s := harness.New(t, cluster.Options{})
	s.Step("only members connect", func(s *harness.Scenario) {
		checkClosed(s, s.Secret)
		ca, err := s.Members[0].HTTP(s.Ctx, http.MethodGet, "/pgha/ca.crt", nil)
		s.Must(err)
		for _, m := range s.Members {
			_, err := serverCertificate(s, m, []byte(ca.Body), m.Address)
			s.Must(err)
		}
	})
	s.Step("the same after a switchover", func(s *harness.Scenario) {
		s.CtlSucceeds("switchover", "--force")
		checkClosed(s, s.Secret)
	})
	s.Step("stand-in", func(s *harness.Scenario) {
		m := s.Others(s.WaitStable())[0]
		s.EndAgent(m, unix.SIGUSR1)
		s.CheckHealth(m, "/replica", http.StatusOK)
		if code := request(s, clientOf(s, s.Secret), http.MethodGet, "https://"+m.API()+"/replica"); code != http.StatusOK {
			s.Errorf("the stand-in returns %d over TLS", code)
		}
		s.Must(m.Start())
	})
	s.Step("bad secret file", func(s *harness.Scenario) {
		m := s.WaitStable()
		s.Must(m.WriteSecrets(pki.NewSecret()))
		s.WaitProblem(m, "the new first secret was not in the file before")
		ctlFailsWith(s, m, "not from this cluster")
		s.Must(os.Chmod(m.SecretFile(), 0o644))
		s.WaitProblem(m, "other users can access the file")
		ctlFailsWith(s, m, "chmod o-rwx")
		s.Must(m.WriteSecrets(s.Secret))
		s.CheckStaysPrimary(m, time.Second)
	})
}

func TestTLS_MigrateAndRotateWithoutRoleChange(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	modes := map[string]string{}
	old, next := pki.NewSecret(), pki.NewSecret()
	// Without a password, only the certificates can close the REST API.
	openAPI := func(_ string, config map[string]any) { delete(cluster.Section(config, "restapi"), "authentication") }
	s := harness.New(t, cluster.Options{NoTLS: true, Config: openAPI})
	s.Must(s.UseIdentity(pki.Options{Secret: old, Permissive: true}))
	s.Options.Config = func(name string, config map[string]any) {
		openAPI(name, config)
		config["pgha"].(map[string]any)["tls"] = map[string]any{"secret_file": s.Member(name).SecretFile(), "mode": modes[name]}
	}
	w := s.NewWriter(cluster.WriterOptions{DSN: s.DirectDSN(), StatementTimeout: harness.ShortTimeout})
	begin := cluster.Mono()
	for _, mode := range []string{"permissive", "required"} {
		for i, m := range s.Members {
			modes[m.Name] = mode
			s.Must(m.WriteSecrets(old))
			s.Must(m.WriteConfig())
			restartEtcd(s, s.Etcd.Members[i])
			s.RestartAgent(m)
			s.WaitProblem(m, m.Name) // the new agent responds
			s.WaitStable()
			s.CtlSucceeds("reload", "--force")
		}
	}
	for _, m := range s.Members {
		if m.Logged("rejected an unauthorized REST API request") {
			s.Errorf("%s rejected a request of a member during the migration", m.Name)
		}
	}
	checkClosed(s, old)

	for step, secrets := range [][]string{{old, next}, {next, old}, {next}} {
		s.MarkLogs()
		for _, m := range s.Members {
			s.Must(m.WriteSecrets(secrets...))
		}
		for _, m := range s.Members {
			s.Must(s.WaitLog(s.Ctx, m, harness.ShortTimeout, "loaded a new TLS certificate or CA"))
		}
		s.Must(s.UseIdentity(pki.Options{Secret: strings.Join(secrets, " ")}))
		// Trust in a client is the only visible sign that an etcd member has restarted.
		probe, want := clientOf(s, []string{next, next, old}[step]+" "+strings.Join(secrets, " ")), step < 2
		for _, e := range s.Etcd.Members {
			s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "etcd to load the CAs", func(context.Context) (bool, string) {
				url := fmt.Sprintf("https://%s:%d/version", e.Address, e.Client)
				code, member := request(s, probe, http.MethodGet, url), request(s, clientOf(s, next+" "+old), http.MethodGet, url)
				return (code == http.StatusOK) == want && member == http.StatusOK, fmt.Sprint(code, member)
			}))
		}
	}
	checkClosed(s, next)
	s.Must(w.WaitAcks(s.Ctx, 25, harness.ShortTimeout))
	s.CheckSameServer(w, begin)
	s.CheckNoFailedWrites(w)
	s.CheckLedger(harness.NoLoss, begin, w, nil)
}

// TestTLS_OwnCertificatesExpire lets the certificates of all members expire and then ends the connections between them.
func TestTLS_OwnCertificatesExpire(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	const name = "pg.example"
	ca, dir := pkitest.NewCA(t), t.TempDir()
	// The test adds its own pgha.tls, and waits for the lease to expire.
	s := harness.New(t, cluster.Options{NoTLS: true, Idle: true, HAProxy: true, TTL: 12 * time.Second})
	for _, e := range s.Etcd.Members {
		s.Must(e.Kill(s.Ctx))
		s.Must(e.Wipe())
	}
	install := func(notAfter time.Time) {
		for _, m := range s.Members {
			s.Must(m.WritePrivate(filepath.Join(m.Dir(), "ca.crt"), ca.PEM))
			s.Must(m.WritePrivate(filepath.Join(m.Dir(), "own.pem"), ca.Issue(t, name, notAfter)))
		}
	}
	install(time.Now().AddDate(0, 3, 0))
	own := pki.Options{CAFile: filepath.Join(dir, "ca"), CertFile: filepath.Join(dir, "own"), KeyFile: filepath.Join(dir, "own"), MemberName: name}
	s.Must(os.WriteFile(own.CAFile, ca.PEM, 0o600))
	s.Must(os.WriteFile(own.CertFile, ca.Issue(t, name, time.Now().AddDate(0, 3, 0)), 0o600))
	s.Must(s.UseIdentity(own))
	for _, m := range s.Members {
		s.Must(m.Reconfigure(func(config map[string]any) {
			file := filepath.Join(m.Dir(), "own.pem")
			config["pgha"].(map[string]any)["tls"] = map[string]any{
				"ca_file": filepath.Join(m.Dir(), "ca.crt"), "cert_file": file, "key_file": file, "member_name": name,
			}
		}))
		s.Must(m.PowerOn(s.Ctx))
	}
	primary := s.WaitStable()
	w, witness, begin := s.NewWriter(cluster.WriterOptions{}), s.NewWitness(), cluster.Mono()

	expiry := time.Now().Add(10 * time.Second).Truncate(time.Second)
	install(expiry)
	s.WaitProblem(primary, "the TLS certificate expires at")
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "PostgreSQL to use the new certificate", func(context.Context) (bool, string) {
		cert, err := serverCertificate(s, primary, ca.PEM, name)
		return err == nil && cert.NotAfter.Equal(expiry), fmt.Sprint(err)
	}))
	s.CheckSameServer(w, begin)
	for _, m := range s.Members {
		s.WaitProblem(m, "the TLS certificate expired at")
	}

	// etcd cannot start again with an expired certificate, and the standbys cannot reconnect.
	for _, e := range s.Etcd.Members {
		if e.Name != primary.Name {
			s.Must(e.Kill(s.Ctx))
		}
	}
	s.SQL(primary, "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_replication")
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "a standby to refuse the primary's certificate", func(context.Context) (bool, string) {
		log, err := os.ReadFile(filepath.Join(s.Others(primary)[0].StateDir(), "postgres.log"))
		return strings.Contains(string(log), "certificate verify failed"), fmt.Sprint(err)
	}))
	for _, m := range s.Members {
		s.Must(s.WaitFor(s.Ctx, harness.PromoteTimeout, m.Name+" not to be the primary", func(ctx context.Context) (bool, string) {
			code := m.Code(ctx, "/primary")
			return code == http.StatusServiceUnavailable, fmt.Sprint(code)
		}))
	}
	s.CheckNoWritesAfter(cluster.Mono()+s.Options.TTL/2, w.Ledger, witness.Ledger)
	// Quorum commit alone would prevent those writes.
	s.Must(s.WaitFor(s.Ctx, harness.PromoteTimeout, "the primary to stop", func(context.Context) (bool, string) {
		return primary.PostmasterPID() != s.Servers[primary.PG()], "its postmaster is running"
	}))

	install(time.Now().AddDate(0, 3, 0))
	s.Must(s.Etcd.Restore(s.Ctx))
	s.WaitStable()
	s.Must(w.WaitAcks(s.Ctx, 25, harness.RecoveryTimeout))
	s.CheckLedger(harness.NoLoss, begin, w, witness)
}

// restartEtcd stops an embedded member gracefully and starts it again, as systemctl does.
func restartEtcd(s *harness.Scenario, e *cluster.EtcdMember) {
	s.Helper()
	m := s.Member(e.Name)
	s.Must(e.Terminate())
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "etcd to stop on "+m.Name, func(context.Context) (bool, string) {
		runs, err := e.Runs()
		return err == nil && !runs, fmt.Sprint(err)
	}))
	s.Must(m.PowerOn(s.Ctx))
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "etcd to restart on "+m.Name, func(context.Context) (bool, string) {
		var code int
		for _, scheme := range []string{"http", "https"} {
			client := clientOf(s, secretOf(s, m))
			if code = request(s, client, http.MethodGet, fmt.Sprintf("%s://%s:%d/readyz", scheme, e.Address, e.Client)); code == http.StatusOK {
				break
			}
		}
		return code == http.StatusOK, fmt.Sprint("/readyz returns ", code)
	}))
}

func secretOf(s *harness.Scenario, m *cluster.Member) string {
	s.Helper()
	text, err := os.ReadFile(m.SecretFile())
	s.Must(err)
	return string(text)
}

// clientOf returns the TLS settings of a client that has the given secrets.
func clientOf(s *harness.Scenario, secrets string) *tls.Config {
	s.Helper()
	identity, err := pki.Load(pki.Options{Secret: secrets})
	s.Must(err)
	return identity.ClientConfig()
}

// request returns the status code, or 0 if there is no response.
func request(s *harness.Scenario, config *tls.Config, method, url string) int {
	s.Helper()
	req, err := http.NewRequestWithContext(s.Ctx, method, url, strings.NewReader(""))
	s.Must(err)
	client := http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{
		DialContext: s.Dial, TLSClientConfig: config, DisableKeepAlives: true,
	}}
	resp, err := client.Do(req)
	if err != nil {
		return 0
	}
	_ = resp.Body.Close()
	return resp.StatusCode
}

// checkClosed checks that etcd and the changing REST routes accept only members, that health checks need no TLS, and
// that the standbys verify the primary.
func checkClosed(s *harness.Scenario, secret string) {
	s.Helper()
	member, anonymous, foreign := clientOf(s, secret), clientOf(s, secret), clientOf(s, pki.NewSecret()+" "+secret)
	anonymous.Certificates = nil
	primary := s.WaitStable()
	for i, m := range s.Members {
		e := s.Etcd.Members[i]
		for _, target := range [][2]string{
			{http.MethodGet, fmt.Sprintf("%s:%d/version", e.Address, e.Client)},
			{http.MethodGet, fmt.Sprintf("%s:%d/members", e.Address, e.Peer)},
			{http.MethodPost, m.API() + "/reload"},
		} {
			ok := func(config *tls.Config, scheme string) bool {
				return request(s, config, target[0], scheme+target[1])/100 == 2
			}
			s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, target[1]+" to admit a member", func(context.Context) (bool, string) {
				return ok(member, "https://"), "refused"
			}))
			if a, f, p := ok(anonymous, "https://"), ok(foreign, "https://"), ok(nil, "http://"); a || f || p {
				s.Errorf("%s admits a stranger: without certificate %t, foreign certificate %t, without TLS %t", target, a, f, p)
			}
		}
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "a health check without TLS", func(ctx context.Context) (bool, string) {
			code := m.Code(ctx, "/health")
			return code == http.StatusOK, fmt.Sprint(code)
		}))
		if m != primary {
			s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, m.Name+" to verify the primary", func(ctx context.Context) (bool, string) {
				info, err := m.SQL(ctx, "SELECT conninfo FROM pg_stat_wal_receiver WHERE status = 'streaming'")
				return err == nil && strings.Contains(info, "sslmode=verify-ca"), fmt.Sprint(info, err)
			}))
		}
	}
}

// serverCertificate connects to PostgreSQL like a client with sslmode=verify-full.
func serverCertificate(s *harness.Scenario, m *cluster.Member, caPEM []byte, name string) (*x509.Certificate, error) {
	config, err := pgconn.ParseConfig(m.DSN())
	if err != nil {
		return nil, err
	}
	verifying := &tls.Config{MinVersion: tls.VersionTLS12, RootCAs: x509.NewCertPool(), ServerName: name}
	if config.TLSConfig != nil {
		verifying.Certificates = config.TLSConfig.Certificates
	}
	config.TLSConfig = verifying
	config.TLSConfig.RootCAs.AppendCertsFromPEM(caPEM)
	conn, err := pgconn.ConnectConfig(s.Ctx, config)
	if err != nil {
		return nil, err
	}
	defer func() { _ = conn.Close(s.Ctx) }()
	return conn.Conn().(*tls.Conn).ConnectionState().PeerCertificates[0], nil
}

// ctlFailsWith checks that pghactl cannot pause the cluster with the configuration of m.
func ctlFailsWith(s *harness.Scenario, m *cluster.Member, want string) {
	s.Helper()
	out, err := s.Cluster.Run(s.Options.Ctl, "-c", m.ConfigFile(), "pause")
	if text := strings.Join(strings.Fields(fmt.Sprint(out, err)), " "); err == nil || !strings.Contains(text, want) {
		s.Errorf("pghactl pause must fail with %q, got: %s", want, text)
	}
	s.Log(out, err)
}

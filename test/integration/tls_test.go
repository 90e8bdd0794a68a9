//go:build integration

package integration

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
)

func TestTLS_RoleChangesAndStrangers(t *testing.T) {
	// Not parallel, because it asserts timing.
	s := newScenario(t, cluster.Options{})
	s.step("only members connect", func(s *scenario) {
		s.checkClosed(s.Secret)
		ca, err := s.Members[0].HTTP(s.ctx, http.MethodGet, "/pgha/ca.crt", nil)
		s.must(err)
		for _, m := range s.Members {
			_, err := s.serverCertificate(m, []byte(ca.Body), m.Address)
			s.must(err)
		}
	})
	s.step("the same after a switchover", func(s *scenario) {
		s.ctlSucceeds("switchover", "--force")
		s.checkClosed(s.Secret)
	})
	s.step("stand-in", func(s *scenario) {
		m := s.Others(s.waitStable())[0]
		s.endAgent(m, unix.SIGUSR1)
		s.checkHealth(m, "/replica", http.StatusOK)
		if code := s.request(s.clientOf(s.Secret), http.MethodGet, "https://"+m.API()+"/replica"); code != http.StatusOK {
			s.Errorf("the stand-in returns %d over TLS", code)
		}
		s.must(m.Start())
	})
	s.step("bad secret file", func(s *scenario) {
		m := s.waitStable()
		s.must(m.WriteSecrets(pki.NewSecret()))
		s.waitProblem(m, "the new first secret was not in the file before")
		s.ctlFailsWith(m, "not from this cluster")
		s.must(os.Chmod(m.SecretFile(), 0o644))
		s.waitProblem(m, "other users can access the file")
		s.ctlFailsWith(m, "chmod o-rwx")
		s.must(m.WriteSecrets(s.Secret))
		s.checkStaysPrimary(m, time.Second)
	})
}

func TestTLS_MigrateAndRotateWithoutRoleChange(t *testing.T) {
	t.Parallel()
	modes := map[string]string{}
	old, next := pki.NewSecret(), pki.NewSecret()
	// Without a password, only the certificates can close the REST API.
	openAPI := func(_ string, config map[string]any) { delete(cluster.Section(config, "restapi"), "authentication") }
	s := newScenario(t, cluster.Options{NoTLS: true, Config: openAPI})
	s.must(s.UseIdentity(pki.Options{Secret: old, Permissive: true}))
	s.Options.Config = func(name string, config map[string]any) {
		openAPI(name, config)
		config["pgha"].(map[string]any)["tls"] = map[string]any{"secret_file": s.Member(name).SecretFile(), "mode": modes[name]}
	}
	w := s.startWriter(cluster.WriterOptions{DSN: s.DirectDSN(), StatementTimeout: shortTimeout})
	begin := cluster.Mono()
	for _, mode := range []string{"permissive", "required"} {
		for i, m := range s.Members {
			modes[m.Name] = mode
			s.must(m.WriteSecrets(old))
			s.must(m.WriteConfig())
			s.restartEtcd(s.Etcd.Members[i])
			s.restartAgent(m)
			s.waitProblem(m, m.Name) // the new agent responds
			s.waitStable()
			s.ctlSucceeds("reload", "--force")
		}
	}
	for _, m := range s.Members {
		if m.Logged("rejected an unauthorized REST API request") {
			s.Errorf("%s rejected a request of a member during the migration", m.Name)
		}
	}
	s.checkClosed(old)

	for step, secrets := range [][]string{{old, next}, {next, old}, {next}} {
		s.MarkLogs()
		for _, m := range s.Members {
			s.must(m.WriteSecrets(secrets...))
		}
		for _, m := range s.Members {
			s.must(s.WaitLog(s.ctx, m, shortTimeout, "loaded a new TLS certificate or CA"))
		}
		s.must(s.UseIdentity(pki.Options{Secret: strings.Join(secrets, " ")}))
		// Trust in a client is the only visible sign that an etcd member has restarted.
		probe, want := s.clientOf([]string{next, next, old}[step]+" "+strings.Join(secrets, " ")), step < 2
		for _, e := range s.Etcd.Members {
			s.must(s.WaitFor(s.ctx, recoveryTimeout, "etcd to load the CAs", func(context.Context) (bool, string) {
				url := fmt.Sprintf("https://%s:%d/version", e.Address, e.Client)
				code, member := s.request(probe, http.MethodGet, url), s.request(s.clientOf(next+" "+old), http.MethodGet, url)
				return (code == http.StatusOK) == want && member == http.StatusOK, fmt.Sprint(code, member)
			}))
		}
	}
	s.checkClosed(next)
	s.must(w.WaitAcks(s.ctx, 25, shortTimeout))
	s.checkSameServer(w, begin)
	s.checkNoFailedWrites(w)
	s.verify(noLoss, begin, w, nil)
}

// TestTLS_OwnCertificatesExpire lets the certificates of all members expire and then ends the connections between them.
func TestTLS_OwnCertificatesExpire(t *testing.T) {
	t.Parallel()
	const name = "pg.example"
	ca, dir := pkitest.NewCA(t), t.TempDir()
	// The test adds its own pgha.tls, and waits for the lease to expire.
	s := newScenario(t, cluster.Options{NoTLS: true, Idle: true, HAProxy: true, TTL: 12 * time.Second})
	for _, e := range s.Etcd.Members {
		s.must(e.Kill(s.ctx))
		s.must(e.Wipe())
	}
	install := func(notAfter time.Time) {
		for _, m := range s.Members {
			s.must(m.WritePrivate(filepath.Join(m.Dir(), "ca.crt"), ca.PEM))
			s.must(m.WritePrivate(filepath.Join(m.Dir(), "own.pem"), ca.Issue(t, name, notAfter)))
		}
	}
	install(time.Now().AddDate(0, 3, 0))
	own := pki.Options{CAFile: filepath.Join(dir, "ca"), CertFile: filepath.Join(dir, "own"), KeyFile: filepath.Join(dir, "own"), MemberName: name}
	s.must(os.WriteFile(own.CAFile, ca.PEM, 0o600))
	s.must(os.WriteFile(own.CertFile, ca.Issue(t, name, time.Now().AddDate(0, 3, 0)), 0o600))
	s.must(s.UseIdentity(own))
	for _, m := range s.Members {
		s.must(m.Reconfigure(func(config map[string]any) {
			file := filepath.Join(m.Dir(), "own.pem")
			config["pgha"].(map[string]any)["tls"] = map[string]any{
				"ca_file": filepath.Join(m.Dir(), "ca.crt"), "cert_file": file, "key_file": file, "member_name": name,
			}
		}))
		s.must(m.PowerOn(s.ctx))
	}
	primary := s.waitStable()
	w, witness, begin := s.startWriter(cluster.WriterOptions{}), s.startWitness(), cluster.Mono()

	expiry := time.Now().Add(10 * time.Second).Truncate(time.Second)
	install(expiry)
	s.waitProblem(primary, "the TLS certificate expires at")
	s.must(s.WaitFor(s.ctx, shortTimeout, "PostgreSQL to use the new certificate", func(context.Context) (bool, string) {
		cert, err := s.serverCertificate(primary, ca.PEM, name)
		return err == nil && cert.NotAfter.Equal(expiry), fmt.Sprint(err)
	}))
	s.checkSameServer(w, begin)
	for _, m := range s.Members {
		s.waitProblem(m, "the TLS certificate expired at")
	}

	// etcd cannot start again with an expired certificate, and the standbys cannot reconnect.
	for _, e := range s.Etcd.Members {
		if e.Name != primary.Name {
			s.must(e.Kill(s.ctx))
		}
	}
	s.sql(primary, "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_replication")
	s.must(s.WaitFor(s.ctx, shortTimeout, "a standby to refuse the primary's certificate", func(context.Context) (bool, string) {
		log, err := os.ReadFile(filepath.Join(s.Others(primary)[0].StateDir(), "postgres.log"))
		return strings.Contains(string(log), "certificate verify failed"), fmt.Sprint(err)
	}))
	for _, m := range s.Members {
		s.must(s.WaitFor(s.ctx, promoteTimeout, m.Name+" not to be the primary", func(ctx context.Context) (bool, string) {
			code := m.Code(ctx, "/primary")
			return code == http.StatusServiceUnavailable, fmt.Sprint(code)
		}))
	}
	s.checkNoWritesAfter(cluster.Mono()+s.Options.TTL/2, w.Ledger, witness.Ledger)
	// Quorum commit alone would prevent those writes.
	s.must(s.WaitFor(s.ctx, promoteTimeout, "the primary to stop", func(context.Context) (bool, string) {
		return primary.PostmasterPID() != s.servers[primary.PG()], "its postmaster is running"
	}))

	install(time.Now().AddDate(0, 3, 0))
	s.must(s.Etcd.Restore(s.ctx))
	s.waitStable()
	s.must(w.WaitAcks(s.ctx, 25, recoveryTimeout))
	s.verify(noLoss, begin, w, witness)
}

// restartEtcd stops an embedded member gracefully and starts it again, as systemctl does.
func (s *scenario) restartEtcd(e *cluster.EtcdMember) {
	s.Helper()
	m := s.Member(e.Name)
	s.must(e.Terminate())
	s.must(s.WaitFor(s.ctx, recoveryTimeout, "etcd to stop on "+m.Name, func(context.Context) (bool, string) {
		runs, err := e.Runs()
		return err == nil && !runs, fmt.Sprint(err)
	}))
	s.must(m.PowerOn(s.ctx))
	s.must(s.WaitFor(s.ctx, recoveryTimeout, "etcd to restart on "+m.Name, func(context.Context) (bool, string) {
		var code int
		for _, scheme := range []string{"http", "https"} {
			client := s.clientOf(s.secretOf(m))
			if code = s.request(client, http.MethodGet, fmt.Sprintf("%s://%s:%d/readyz", scheme, e.Address, e.Client)); code == http.StatusOK {
				break
			}
		}
		return code == http.StatusOK, fmt.Sprint("/readyz returns ", code)
	}))
}

func (s *scenario) secretOf(m *cluster.Member) string {
	s.Helper()
	text, err := os.ReadFile(m.SecretFile())
	s.must(err)
	return string(text)
}

// clientOf returns the TLS settings of a client that has the given secrets.
func (s *scenario) clientOf(secrets string) *tls.Config {
	s.Helper()
	identity, err := pki.Load(pki.Options{Secret: secrets})
	s.must(err)
	return identity.ClientConfig()
}

// request returns the status code, or 0 if there is no response.
func (s *scenario) request(config *tls.Config, method, url string) int {
	s.Helper()
	req, err := http.NewRequestWithContext(s.ctx, method, url, strings.NewReader(""))
	s.must(err)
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
func (s *scenario) checkClosed(secret string) {
	s.Helper()
	member, anonymous, foreign := s.clientOf(secret), s.clientOf(secret), s.clientOf(pki.NewSecret()+" "+secret)
	anonymous.Certificates = nil
	primary := s.waitStable()
	for i, m := range s.Members {
		e := s.Etcd.Members[i]
		for _, target := range [][2]string{
			{http.MethodGet, fmt.Sprintf("%s:%d/version", e.Address, e.Client)},
			{http.MethodGet, fmt.Sprintf("%s:%d/members", e.Address, e.Peer)},
			{http.MethodPost, m.API() + "/reload"},
		} {
			ok := func(config *tls.Config, scheme string) bool {
				return s.request(config, target[0], scheme+target[1])/100 == 2
			}
			s.must(s.WaitFor(s.ctx, shortTimeout, target[1]+" to admit a member", func(context.Context) (bool, string) {
				return ok(member, "https://"), "refused"
			}))
			if a, f, p := ok(anonymous, "https://"), ok(foreign, "https://"), ok(nil, "http://"); a || f || p {
				s.Errorf("%s admits a stranger: without certificate %t, foreign certificate %t, without TLS %t", target, a, f, p)
			}
		}
		s.must(s.WaitFor(s.ctx, shortTimeout, "a health check without TLS", func(ctx context.Context) (bool, string) {
			code := m.Code(ctx, "/health")
			return code == http.StatusOK, fmt.Sprint(code)
		}))
		if m != primary {
			s.must(s.WaitFor(s.ctx, shortTimeout, m.Name+" to verify the primary", func(ctx context.Context) (bool, string) {
				info, err := m.SQL(ctx, "SELECT conninfo FROM pg_stat_wal_receiver WHERE status = 'streaming'")
				return err == nil && strings.Contains(info, "sslmode=verify-ca"), fmt.Sprint(info, err)
			}))
		}
	}
}

// serverCertificate connects to PostgreSQL like a client with sslmode=verify-full.
func (s *scenario) serverCertificate(m *cluster.Member, caPEM []byte, name string) (*x509.Certificate, error) {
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
	conn, err := pgconn.ConnectConfig(s.ctx, config)
	if err != nil {
		return nil, err
	}
	defer func() { _ = conn.Close(s.ctx) }()
	return conn.Conn().(*tls.Conn).ConnectionState().PeerCertificates[0], nil
}

// ctlFailsWith checks that pghactl cannot pause the cluster with the configuration of m.
func (s *scenario) ctlFailsWith(m *cluster.Member, want string) {
	s.Helper()
	out, err := s.Cluster.Run(s.Options.Ctl, "-c", m.ConfigFile(), "pause")
	if text := strings.Join(strings.Fields(fmt.Sprint(out, err)), " "); err == nil || !strings.Contains(text, want) {
		s.Errorf("pghactl pause must fail with %q, got: %s", want, text)
	}
	s.Log(out, err)
}

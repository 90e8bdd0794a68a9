//go:build kube

package kube_test

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	corev1 "k8s.io/api/core/v1"
)

// checkClosedToStrangers attacks a release with the default values. It relies on no NetworkPolicy: etcd and the agent
// are attacked from within their own pods' networks.
func (r *release) checkClosedToStrangers() {
	t := r.t
	t.Helper()
	primary, etcd, proxy := r.primary(), r.pod(fullName+"-etcd-0"), r.pod(fullName+"-proxy-0")
	for _, tt := range []struct {
		pod               *corev1.Pod
		method, url, want string
	}{
		{etcd, http.MethodGet, "https://127.0.0.1:2379/version", "certificate required"},
		{etcd, http.MethodGet, "https://127.0.0.1:2380/members", "certificate required"},
		{primary, http.MethodPatch, "http://127.0.0.1:8008/config", "status 403"},
		{primary, http.MethodPatch, "https://127.0.0.1:8008/config", "status 401"},
		{primary, http.MethodGet, "http://127.0.0.1:8008/primary", "status 200"},
		{proxy, http.MethodGet, "http://" + proxy.Status.PodIP + ":7000/", "status 403"},
		{proxy, http.MethodGet, "http://127.0.0.1:7000/", "status 200"},
	} {
		if got := anonymousRequest(tt.pod, tt.method, tt.url); !strings.Contains(got, tt.want) {
			t.Errorf("%s %s in %s: got %q, want %q", tt.method, tt.url, tt.pod.Name, got, tt.want)
		}
	}
	r.checkLogins()

	const query = "SELECT DISTINCT usename, ssl, client_dn IS NOT NULL FROM pg_stat_replication JOIN pg_stat_ssl USING (pid)"
	if got := r.must(r.psql(primary, query)); got != "replicator|t|t" {
		t.Errorf("role, TLS and client certificate of replication: %q", got)
	}
	if out, err := r.exec(primary, "test", "!", "-e", "/var/run/secrets/kubernetes.io"); err != nil {
		t.Errorf("the database's container has a token: %s %v", out, err)
	}
	const environment = "CREATE TEMP TABLE e (line text); COPY e FROM PROGRAM 'env | cut -d= -f1'; TABLE e"
	if got := r.must(r.psql(primary, environment)); strings.Contains(got, "PASSWORD") || strings.Contains(got, "SECRET") {
		t.Errorf("PostgreSQL's environment has a secret:\n%s", got)
	}
}

// anonymousRequest returns the status or the error of a request without credentials from a pod's network.
func anonymousRequest(p *corev1.Pod, method, address string) string {
	transport := &http.Transport{
		DialContext: dialFrom(p), DisableKeepAlives: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true},
	}
	var body io.Reader
	if method != http.MethodGet {
		body = strings.NewReader("{}")
	}
	req, err := http.NewRequest(method, address, body)
	if err != nil {
		return err.Error()
	}
	resp, err := (&http.Client{Timeout: 20 * time.Second, Transport: transport}).Do(req)
	if err != nil {
		return err.Error()
	}
	defer resp.Body.Close()
	return fmt.Sprint("status ", resp.StatusCode)
}

// checkLogins connects from the client pod with the correct passwords, and verifies the server as documented.
func (r *release) checkLogins() {
	r.t.Helper()
	var passwords, cluster corev1.Secret
	r.get("secrets/"+fullName+"-credentials", &passwords)
	r.get("secrets/"+fullName+"-cluster-secret", &cluster)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(cluster.Data["ca.crt"])
	for _, tt := range []struct{ user, key, options, want string }{
		{"admin", "admin", "sslmode=require", "<nil>"},
		{"admin", "admin", "sslmode=disable", "no pg_hba.conf entry"},
		{"postgres", "superuser", "sslmode=disable", "no pg_hba.conf entry"},
		{"postgres", "superuser", "sslmode=require", "valid client certificate"},
		{"replicator", "standby", "sslmode=require&replication=true", "valid client certificate"},
		{"replicator", "standby", "sslmode=require&replication=database", "valid client certificate"},
	} {
		user := url.UserPassword(tt.user, string(passwords.Data[tt.key]))
		config, err := pgconn.ParseConfig(fmt.Sprintf("postgres://%s@%s/postgres?%s", user, r.serviceAddress(fullName), tt.options))
		r.must("", err)
		config.DialFunc = dialFrom(r.pod("client"))
		if config.TLSConfig != nil {
			config.TLSConfig = &tls.Config{RootCAs: roots, ServerName: fullName + "." + r.name + ".svc"}
		}
		r.waitFor(fmt.Sprintf("%q for %s with %s", tt.want, tt.user, tt.options), func() error {
			conn, err := pgconn.ConnectConfig(r.t.Context(), config)
			if err == nil {
				_ = conn.Close(r.t.Context())
			}
			if !strings.Contains(fmt.Sprint(err), tt.want) {
				return fmt.Errorf("got the error %v", err)
			}
			return nil
		})
	}
}

//go:build kube

package kube_test

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	monitoringv1 "github.com/prometheus-operator/prometheus-operator/pkg/apis/monitoring/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// standIns are the only values that replace converted ones, besides the image, the sizes in profiles/laptop.yaml,
// shared_buffers and the address of the bucket. The test's image has another version of PostgreSQL than the documents.
const standIns = `postgresVersion: null
resources: {requests: {memory: 512Mi}}
persistence: {storageClass: local}
walPersistence: {storageClass: local}
pooler: {resources: {requests: {cpu: 50m}}}
backupStorage: {filesSecret: bucket-keys, envSecret: bucket-env}
`

// Values that add what a document does not have, so that every deployment gets the same checks.
const (
	addProxy      = "proxy: {replicas: 1}\n"
	addPooler     = "pooler: {enabled: true, replicas: 1}\n"
	addBackup     = "backup: s3://example-backups/pgbackrest?region=eu-west-1&endpoint=s3.eu-west-1.amazonaws.com\n"
	addMonitoring = "monitoring: {enabled: true}\n" +
		"access: {monitoring: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]}\n"
)

// Patterns in the output of pghactl backup list.
const (
	fullBackup   = `\d{8}-\d{6}F`
	completeDump = `\d{8}T\d{6}Z-[0-9a-f]{8}.*complete`
)

// login is a user whose password is in a Secret, and a query that must be true for that user.
type login struct{ user, database, secret, key, query string }

// deployment is a document in internal/command/convert/testdata, and what its release must do.
type deployment struct {
	document string
	added    string         // values for features that the document does not have
	prepare  func(*release) // creates the objects that the document refers to
	members  int
	service  string // through which the users log in
	logins   []login
	backup   string
	serial   int64 // of the document's own certificate for clients, or 0

	addedRole    string  // added to the document's roles
	directLogins []login // through the proxy, which is named like the pooler without its suffix
}

func deployments() []deployment {
	const (
		zalandoSecret = ".blog-db.credentials.postgresql.acid.zalan.do"
		ownsDatabase  = "SELECT datdba = current_user::regrole FROM pg_database WHERE datname = current_database()"
	)
	return []deployment{{
		document: "pgo", added: addProxy, prepare: preparePGO, members: 3, service: "shop-db-pooler", backup: fullBackup,
		serial: 100,
		logins: []login{
			{"shop", "orders", "shop-db-pguser-shop", "password", "SELECT to_regclass('items') IS NOT NULL"},
			{"report", "orders", "shop-db-pguser-report", "password", "SELECT current_setting('wal_compression') = 'lz4'"},
		},
	}, {
		// The document's only user is a superuser, whom the pooler does not admit, so the test declares another.
		document: "zalando", added: addProxy + addPooler + addBackup + addMonitoring, prepare: prepareZalando, members: 2,
		addedRole: "reader", service: "blog-db-pooler", backup: fullBackup,
		logins:       []login{{"reader", "blog", "reader" + zalandoSecret, "password", "SELECT true"}},
		directLogins: []login{{"blog_owner", "blog", "blog-owner" + zalandoSecret, "password", ownsDatabase}},
	}, {
		document: "patroni-chart", added: addProxy + addPooler + addBackup + addMonitoring, prepare: preparePatroniChart,
		members: 5, service: "pg-patroni-pooler", backup: fullBackup,
		logins: []login{{"admin", "postgres", "pg-patroni-credentials", "admin", ownsDatabase}},
	}, {
		document: "control-plane", added: addPooler + addMonitoring, prepare: func(*release) {}, members: 3,
		service: poolerService, backup: completeDump,
		logins: []login{{"shop", "orders", fullName + "-role-shop", "password", ownsDatabase}},
	}}
}

func preparePGO(r *release) {
	r.apply(`{apiVersion: v1, kind: ConfigMap, metadata: {name: shop-schema}, data: {init.sql: "CREATE TABLE items ();"}}`)
	ca := &authority{t: r.t}
	ca.key, ca.cert = ca.sign(&x509.Certificate{IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign})
	r.storeCertificate("shop-tls", ca, 100, []string{"shop-db"})
}

func prepareZalando(r *release) {
	r.kubectl("label", "--overwrite", "node", "node1", "node2", "node-role.kubernetes.io/worker=worker")
}

func preparePatroniChart(r *release) {
	r.kubectl("label", "--overwrite", "node", "node1", "node2", "node3", "disk=fast")
	r.roleLabel, r.primaryValue = "spilo-role", "master"
}

// This test is not parallel, because two of these releases saturate two cores.
func TestKubeConvert_DeploymentsWork(t *testing.T) {
	nightly(t)
	monitoring := installMonitoring(t)
	documents := converted(t)
	for _, d := range deployments() {
		t.Run(d.document, func(t *testing.T) {
			r := newRelease(t, d.document)
			secure, plain := r.startBucket()
			local := strings.NewReplacer(
				"s3.eu-west-1.amazonaws.com", secure,
				"dumps?region=eu-west-1", "dumps?region=eu-west-1&use_path_style=true&endpoint=http://"+plain,
				"shared_buffers: 2GB", "shared_buffers: 64MB",
			)
			document := documents[d.document]
			if d.addedRole != "" {
				document = regexp.MustCompile(`(?m)^roles:\n( *- )`).
					ReplaceAllString(document, "${0}{name: "+d.addedRole+", login: true, password: generate}\n$1")
			}
			r.valuesFiles = []string{
				r.writeValues(local.Replace(d.added)), r.writeValues(local.Replace(document)),
				"testdata/kube/image.yaml", chartDir + "/profiles/laptop.yaml", r.writeValues(standIns),
			}
			d.prepare(r)
			start := time.Now()
			checkServing := func(stage, image string) {
				r.waitForImage(image)
				r.waitHealthy(d.members)
				for _, l := range d.logins {
					r.waitFor("a login of "+l.user, func() error { return r.tryLogin(d.service, l) })
				}
				for _, l := range d.directLogins {
					r.waitFor("a login of "+l.user, func() error { return r.tryLogin(strings.TrimSuffix(d.service, "-pooler"), l) })
				}
				r.waitFor("the metrics", func() error { return r.scrape(monitoring) })
				t.Logf("%s after %.0f s", stage, time.Since(start).Seconds())
			}

			r.install("")
			checkServing("installed", "localhost/pgha:latest")
			if got, err := presentedSerial(r.primary(), "5432"); d.serial != 0 && got != d.serial {
				t.Errorf("PostgreSQL presents certificate %d, %v", got, err)
			}
			r.waitForBackupList(d.backup)
			t.Logf("backed up after %.0f s", time.Since(start).Seconds())

			r.runNotes(r.install(nextImage+"parameters: {max_connections: 222}"), " wait ")
			r.waitForParameter(`SELECT current_setting('max_connections') = '222'`)
			checkServing("rolled out", "localhost/pgha:next")
		})
	}
}

// writeValues returns the path of a new YAML file.
func (n *namespace) writeValues(values string) string {
	n.t.Helper()
	path := filepath.Join(n.t.TempDir(), "values.yaml")
	return n.must(path, os.WriteFile(path, []byte(values), 0o600))
}

// waitForImage waits until all pods of the release are ready and have only this image.
func (r *release) waitForImage(image string) {
	r.t.Helper()
	r.waitFor("the image "+image, func() error {
		pods := r.pods("")
		if len(pods) == 0 {
			return errors.New("the release has no pods")
		}
		for _, p := range pods {
			if readySince(&p).IsZero() || slices.ContainsFunc(p.Spec.Containers, func(c corev1.Container) bool { return c.Image != image }) {
				return fmt.Errorf("%s is not ready or has another image", p.Name)
			}
		}
		return nil
	})
}

// tryLogin connects from the client pod through a Service, and checks that it reaches the primary and that the login's
// query is true.
func (r *release) tryLogin(service string, l login) error {
	user := url.UserPassword(l.user, r.secretKey(l.secret, l.key))
	config, err := pgx.ParseConfig(fmt.Sprintf("postgres://%s@%s/%s?sslmode=require", user, r.serviceAddress(service), l.database))
	if err != nil {
		return err
	}
	config.DialFunc, config.DefaultQueryExecMode = dialFrom(r.pod("client")), pgx.QueryExecModeExec
	ctx, cancel := context.WithTimeout(r.t.Context(), defaultWriteTimeout)
	defer cancel()
	conn, err := pgx.ConnectConfig(ctx, config)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	var ok bool
	if err := conn.QueryRow(ctx, "SELECT NOT pg_is_in_recovery() AND ("+l.query+")").Scan(&ok); err != nil || !ok {
		return fmt.Errorf("%s: got %t, %w", l.query, ok, err)
	}
	return nil
}

// scrape requests the metrics of every target of the release's PodMonitors from the namespace monitoring. Each member,
// proxy and pooler must be a target.
func (r *release) scrape(monitoring *namespace) error {
	wanted := map[string]string{
		"agent": "patroni_postgres_running", "exporter": "pg_up 1", "metrics": "haproxy_server_status", "pooler-metrics": "pgha_pooler_up 1",
	}
	var monitors monitoringv1.PodMonitorList
	var source corev1.Pod
	r.must("", r.api.get("/apis/monitoring.coreos.com/v1/namespaces/"+r.name+"/podmonitors", &monitors))
	r.must("", r.api.get(monitoring.path("pods/"+prometheus), &source))
	client := &http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{DialContext: dialFrom(&source), DisableKeepAlives: true}}
	scraped := map[string]bool{}
	for _, m := range monitors.Items {
		var targets corev1.PodList
		r.get("pods?labelSelector="+url.QueryEscape(metav1.FormatLabelSelector(&m.Spec.Selector)), &targets)
		for _, p := range targets.Items {
			for _, e := range m.Spec.PodMetricsEndpoints {
				response, err := client.Get(fmt.Sprintf("http://%s:%d/metrics", p.Status.PodIP, namedPort(&p, *e.Port)))
				if err != nil {
					return fmt.Errorf("port %s of %s: %w", *e.Port, p.Name, err)
				}
				body, _ := io.ReadAll(response.Body)
				response.Body.Close()
				if want := wanted[*e.Port]; want == "" || !strings.Contains(string(body), "\n"+want) {
					return fmt.Errorf("port %s of %s does not report %q: %.300s", *e.Port, p.Name, want, body)
				}
				scraped[p.Name] = true
			}
		}
	}
	for _, p := range slices.Concat(r.pods("member"), r.pods("proxy"), r.pods("pooler")) {
		if !scraped[p.Name] {
			return fmt.Errorf("no PodMonitor selects %s", p.Name)
		}
	}
	return nil
}

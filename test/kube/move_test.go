//go:build kube

package kube_test

import (
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"regexp"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
)

const (
	moveGuide = "../../docs/how-to/migrate-deployments.md"
	// moveValues stand in for converted values. They keep the layout of the source's operator, without etcd or proxies.
	moveValues = `replicas: 2
store: {type: kubernetes}
proxy: {enabled: false}
roles: [{name: admin, password: generate}]
parameters: {max_connections: 150, shared_preload_libraries: pg_stat_statements}
backupStorage: {filesSecret: bucket-keys}
`
)

// patroniSource is a real Patroni in the pod old-0, behind the Service old. Its database app belongs to the role admin.
type patroniSource struct {
	*release
	bucket string
}

// startPatroni starts Patroni with the configuration testdata/kube/source-FLAVOR.yml.
func startPatroni(t *testing.T, name, flavor string) *patroniSource {
	t.Helper()
	s := &patroniSource{release: newParallelRelease(t, name)}
	s.bucket, _ = s.startBucket()
	host, port, err := net.SplitHostPort(s.bucket)
	s.must("", err)
	ca := &authority{t: t}
	ca.key, ca.cert = ca.sign(&x509.Certificate{IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign})
	s.storeCertificate("old-tls", ca, 100, []string{"old"})
	config := readFile(t, "testdata/kube/source-"+flavor+".yml") + fmt.Sprintf(`  listen: "*:5432"
scope: old
name: old-0
restapi: {listen: "0.0.0.0:8008", connect_address: "old:8008"}
kubernetes: {namespace: %s, labels: {application: old}}
`, s.name)
	var env []string
	for _, variable := range strings.Fields(`PATRONICTL_CONFIG_FILE=/config/patroni.yml PGDATA=/pgdata/data
		PATRONI_POSTGRESQL_CONNECT_ADDRESS=old:5432 PGBACKREST_STANZA=db PGBACKREST_PG1_PATH=/pgdata/data
		PGBACKREST_PG1_SOCKET_PATH=/run/postgresql PGBACKREST_REPO1_TYPE=s3 PGBACKREST_REPO1_PATH=/pgbackrest
		PGBACKREST_REPO1_S3_BUCKET=example-backups PGBACKREST_REPO1_S3_REGION=eu-west-1 PGBACKREST_REPO1_S3_URI_STYLE=path
		PGBACKREST_REPO1_BUNDLE=y PGBACKREST_COMPRESS_TYPE=lz4
		PGBACKREST_REPO1_S3_ENDPOINT=` + host + ` PGBACKREST_REPO1_STORAGE_PORT=` + port) {
		name, value, _ := strings.Cut(variable, "=")
		env = append(env, fmt.Sprintf("{name: %s, value: %q}", name, value))
	}
	s.apply(fmt.Sprintf(`{apiVersion: v1, kind: List, items: [
		{apiVersion: v1, kind: ConfigMap, metadata: {name: old-patroni}, data: {patroni.yml: %q}},
		{apiVersion: v1, kind: Secret, metadata: {name: old-admin}, stringData: {password: kept}},
		{apiVersion: v1, kind: Secret, metadata: {name: pg-pgha-credentials}, stringData: {admin: kept}},
		{apiVersion: v1, kind: ServiceAccount, metadata: {name: old}},
		{apiVersion: rbac.authorization.k8s.io/v1, kind: Role, metadata: {name: old},
			rules: [{apiGroups: [""], resources: [configmaps, pods], verbs: ["*"]}]},
		{apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding, metadata: {name: old},
			roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: old}, subjects: [{kind: ServiceAccount, name: old}]},
		{apiVersion: v1, kind: Service, metadata: {name: old}, spec: {selector: {application: old},
			ports: [{name: postgres, port: 5432}, {name: patroni, port: 8008}]}},
		{apiVersion: v1, kind: Pod, metadata: {name: old-0, labels: {application: old, cluster-name: old}}, spec: {
			nodeName: node4, serviceAccountName: old,
			securityContext: {runAsNonRoot: true, fsGroup: 999, seccompProfile: {type: RuntimeDefault}},
			containers: [{name: database, image: "localhost/pgha-patroni:latest", imagePullPolicy: Never,
				args: [/config/patroni.yml], env: [%s], resources: {requests: {cpu: 100m}},
				securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}},
				volumeMounts: [{name: data, mountPath: /pgdata}, {name: config, mountPath: /config}, {name: tls, mountPath: /tls},
					{name: bucket, mountPath: /etc/pgbackrest/conf.d}]}],
			volumes: [{name: data, emptyDir: {}}, {name: config, configMap: {name: old-patroni}},
				{name: tls, secret: {secretName: old-tls, defaultMode: 0440}}, {name: bucket, secret: {secretName: bucket-keys}}]}}]}`,
		config, strings.Join(env, ", ")))
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(s.tryKubectl("logs", "old-0", "--tail=30"))
		}
	})
	s.waitFor("Patroni's primary", func() error {
		if s.pod("old-0").Labels["role"] == "" {
			return errors.New("the pod has no role")
		}
		return nil
	})
	s.sql("SET password_encryption = 'scram-sha-256'; CREATE ROLE admin LOGIN PASSWORD 'kept'; CREATE DATABASE app OWNER admin;\n" +
		"\\c app\nCREATE EXTENSION pg_stat_statements; CREATE TABLE words (word text PRIMARY KEY); INSERT INTO words VALUES ('a'), ('B');")
	return s
}

// sql runs a script as the source's superuser.
func (s *patroniSource) sql(script string) {
	s.t.Helper()
	s.must(s.run(script, "kubectl", "--namespace", s.name, "exec", "-i", "old-0", "--", "psql", "-Xq", "-v", "ON_ERROR_STOP=1"))
}

// guide returns the first code block of the guide that contains text, with the placeholders replaced.
func (s *patroniSource) guide(text string) string {
	s.t.Helper()
	for _, block := range regexp.MustCompile("(?s)```[a-z]+\n(.*?)```").FindAllStringSubmatch(readFile(s.t, moveGuide), -1) {
		if strings.Contains(block[1], text) {
			return strings.NewReplacer(
				"PGHA_IMAGE", "localhost/pgha:latest\n      imagePullPolicy: Never",
				"OLD_HOST", "old", "OLD_NAMESPACE", s.name, "OLD_PRIMARY_POD", "old-0", "OLD_ROLE_SECRET", "old-admin",
				"ROLE_SECRET", fullName+"-role-admin", "NAME-", fullName+"-", "RELEASE deploy/helm/pgha", "pg "+chartDir,
				"kubectl ", "kubectl -n "+s.name+" ", "helm ", "helm -n "+s.name+" ",
			).Replace(block[1])
		}
	}
	s.t.Fatalf("%s has no code block with %q", moveGuide, text)
	return ""
}

func (s *patroniSource) shell(script string) string {
	s.t.Helper()
	return s.must(s.run("", "bash", "-euo", "pipefail", "-c", script))
}

func (s *patroniSource) prepare() {
	s.t.Helper()
	const standby, superuser = "for-the-members", "old-superuser-8c1f0b7e52d94a36"
	s.sql(strings.NewReplacer( // \password prompts on a terminal
		`\password replicator`, "ALTER ROLE replicator PASSWORD '"+standby+"';",
		`\password postgres`, "ALTER ROLE postgres PASSWORD '"+superuser+"';",
	).Replace(s.guide("CREATE ROLE")))
	s.shell("{\n" + s.guide("generic source-credentials") + "} <<<'" + standby + "\n" + superuser + "'")
}

// check runs pghactl check-source, and compares the names of the critical findings and the exit status.
func (s *patroniSource) check(flags string, want ...string) {
	s.t.Helper()
	s.apply(strings.Replace(s.guide("kind: Pod"), "old]", "old, -ojson, "+flags+"]", 1))
	var phase corev1.PodPhase
	s.waitFor("the check", func() error {
		if phase = s.pod("check-source").Status.Phase; phase != corev1.PodSucceeded && phase != corev1.PodFailed {
			return fmt.Errorf("the pod is %s", phase)
		}
		return nil
	})
	out := s.kubectl("logs", "check-source")
	s.kubectl("delete", "pod", "check-source")
	var report struct {
		Findings []struct{ Code, Severity, Summary string }
	}
	// The log also has standard error, in any order.
	if err := json.Unmarshal(regexp.MustCompile(`(?m)^pghactl: .*`).ReplaceAll([]byte(out), nil), &report); err != nil {
		s.t.Fatalf("%v in the output:\n%s", err, out)
	}
	var critical []string
	for _, f := range report.Findings {
		if s.t.Log(f); f.Severity == "critical" {
			critical = append(critical, f.Code)
		}
	}
	if !slices.Equal(critical, want) || (phase == corev1.PodFailed) != (len(want) > 0) {
		s.t.Fatalf("the check ended as %s with the critical findings %q, want %q", phase, critical, want)
	}
}

// installStandby installs the release with the guide's values that contain text, and more values.
func (s *patroniSource) installStandby(text, more string) {
	s.t.Helper()
	backup := "backup: {to: 's3://example-backups/pgbackrest?region=eu-west-1&endpoint=" + s.bucket + "'}\n"
	s.valuesFiles = append(s.valuesFiles,
		s.writeValues(moveValues+backup), s.writeValues(s.guide(text)), s.writeValues(more))
	s.shell(strings.Replace(s.guide("helm install RELEASE"), "values.yaml,move.yaml", strings.Join(s.valuesFiles, ","), 1))
}

// waitForCopy waits until both members have the source's tables, and the given number of them stream.
func (s *patroniSource) waitForCopy(streaming int) {
	s.t.Helper()
	s.primary()
	s.waitFor("the standby cluster", func() error {
		got := ""
		for _, p := range s.pods("member") {
			out, err := s.exec(&p, "psql", "-h", "/run/postgresql", "-XAtc",
				"SELECT count(*) FROM pg_stat_wal_receiver WHERE status = 'streaming' AND to_regclass('ledger') IS NOT NULL", "app")
			if err != nil {
				return err
			}
			got += out
		}
		if strings.Count(got, "1") != streaming {
			return fmt.Errorf("the members' WAL receivers are %q", got)
		}
		return nil
	})
}

// cutOver promotes the release under the writer, and checks that the result is a complete cluster.
func (s *patroniSource) cutOver(w *writer) {
	t := s.t
	t.Helper()
	w.waitForWrites(20)
	w.outage()
	t.Log(s.shell(s.guide("promote-cluster")))
	w.service = fullName
	w.resolve()
	w.waitForWrites(20)
	pause, disconnects := w.outage()
	if t.Logf("writes paused for %d ms", pause.Milliseconds()); len(disconnects) == 0 {
		t.Error("the writer was never disconnected from the source")
	}

	s.install("standby: {enabled: false}")
	s.waitHealthy(2)
	s.waitFor("the role's connection details", func() error {
		if !strings.Contains(s.secretKey(fullName+"-role-admin", "uri"), "admin:kept@") {
			return errors.New("the Secret has no URI with the old password")
		}
		return nil
	})
	old := s.primary()
	const complete = `SELECT ssl AND client_dn IS NOT NULL AND current_setting('max_connections') = '150'
		FROM pg_stat_replication JOIN pg_stat_ssl USING (pid) WHERE application_name LIKE 'pg-pgha-%'`
	if got := s.must(s.psql(old, complete)); got != "t" {
		t.Errorf("got %q for: %s", got, complete)
	}
	s.must(s.exec(old, "psql", "-h", "/run/postgresql", "-Xc", "SELECT count(*) FROM pg_stat_statements; CREATE TABLE ddl ()", "app"))
	s.waitFor("a backup", func() error {
		_, err := s.exec(old, "pghactl", "backup", "now")
		return err
	})
	s.waitForBackupList(fullBackup)
	s.must(s.exec(old, "pghactl", "switchover", "--force"))
	s.waitForNewPrimary(old)
	s.waitHealthy(2)
	w.waitForWrites(20)
	w.verify()
	t.Log(s.exec(s.primary(), "pghactl", "list"))
}

func TestKubeMove_StreamsFromSpilo(t *testing.T) {
	nightly(t)
	s := startPatroni(t, "move-stream", "spilo")
	s.sql("CREATE EXTENSION pg_cron; CREATE EXTENSION set_user; CREATE ROLE legacy LOGIN PASSWORD 'md5 is the default';\n" +
		"UPDATE pg_database SET datcollversion = '2.28' WHERE datname = 'app'; ALTER SYSTEM SET ssl_crl_dir = '/tls/crl';")
	w := s.startWriter("old", defaultWriteTimeout)
	s.prepare()
	s.check("", "setting", "collation")
	s.sql("ALTER SYSTEM RESET ssl_crl_dir;\n\\c app\nCREATE EXTENSION amcheck;")
	s.check("--ignore=collation")

	s.installStandby("host: OLD_HOST", "standby: {slot: pgha}")
	s.waitForCopy(2)
	s.sql(`SELECT 1 / count(*) FROM pg_replication_slots WHERE slot_name = 'pgha' AND active`)
	s.shell(s.guide("pg_amcheck"))
	s.cutOver(w)
}

func TestKubeMove_ReadsRepositoryOfPGO(t *testing.T) {
	nightly(t)
	s := startPatroni(t, "move-archive", "pgo")
	s.sql("\\c app\nCREATE EXTENSION pgaudit;")
	s.kubectl("exec", "old-0", "--", "sh", "-ec", "test -L $PGDATA/pg_wal; pgbackrest stanza-create")
	w := s.startWriter("old", defaultWriteTimeout)
	s.prepare()
	s.check("", "replication", "extension")
	s.sql("\\c app\nDROP EXTENSION pgaudit;")
	s.check("--archive-only")

	s.kubectl("exec", "old-0", "--", "pgbackrest", "backup", "--start-fast")
	s.installStandby("stanza: db", "parameters: {wal_level: logical}")
	s.waitForCopy(1)
	s.cutOver(w)
}

// The check is skipped, so the copy inherits a library that the image lacks.
func TestKubeMove_ReportsMissingLibrary(t *testing.T) {
	nightly(t)
	s := startPatroni(t, "move-library", "spilo")
	s.sql("ALTER SYSTEM SET shared_preload_libraries = set_user;")
	s.prepare()
	s.installStandby("host: OLD_HOST", singleMember) // the member that reports the error is then known
	s.waitFor("the error", func() error {
		out, err := s.tryKubectl("exec", fullName+"-0", "--container", "postgres", "--", "pghactl", "list")
		text := strings.Join(strings.Fields(fmt.Sprint(out, err)), " ")
		if !strings.Contains(text, `could not access file "set_user"`) || !strings.Contains(text, "postgresql.auto.conf") {
			return errors.New(text)
		}
		t.Log(out)
		return nil
	})
}

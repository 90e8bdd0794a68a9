package kube_test

import (
	"encoding/json"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/profile"
)

const bucket = "backup: s3://b/p\n"

func TestBackup_InvalidValuesAreRejectedWithHint(t *testing.T) {
	t.Parallel()
	const secret = "hunter2"
	for values, message := range map[string]string{
		"backup: b/p":                   `at '/backup'`,
		"backup: {logical: {keep: 3}}":  `missing property 'to'`,
		"backup: /backups/main":         `backup="/backups/main": is a directory, which needs a volume`,
		"backups: {pgbackrest: {}}":     `rename it to backup`,
		"dataSource: {pgbackrest: {}}":  `use dataSource.cluster`,
		"dataSource: {cluster: other}":  `names no repository`,
		"standby: {enabled: true}":      `requires a source`,
		"podLabels: {role: x}":          `podLabels.role="x": is set by the chart or the agents`,
		"restore: {id: a, to_xid: '7'}": `requires base backups`,

		"backup: {logical: {to: 's3://b', schedule: '0 0 2 * * *'}}":                `at '/backup/logical/schedule'`,
		"backup: {to: 's3://b', wal-g: {keep: 2}}":                                  `only one tool can archive WAL`,
		"backup: {pgbackrest: {global: {repo1-s3-key-secret: " + secret + "}}}":     `envSecret as PGBACKREST_REPO1_S3_KEY_SECRET`,
		"backup: {wal-g: {env: {AWS_SECRET_ACCESS_KEY: " + secret + "}}}":           `envSecret as AWS_SECRET_ACCESS_KEY`,
		"dataSource: {backup: 's3://key:" + secret + "@b/p'}":                       `dataSource.backup="…": is a secret`,
		"{backup: /backups/../tmp, backupStorage: {volume: {existingClaim: mine}}}": `is outside of the backup volume at /backups`,

		"{backup: {pgbackrest: {repos: [{name: repo1, volume: {}}]}}, backupStorage: {volume: {enabled: true}}}": `repos[0].volume.path="/pgbackrest/repo1": is outside`,

		bucket + "restore: {to_latest: true}":                         `restore.id="": is required`,
		bucket + "restore: {id: a}":                                   `needs exactly one target`,
		bucket + "dataSource: {to_name: a, to_lsn: 0/1}":              `needs exactly one target`,
		bucket + "restore: {id: a, to_time: '2026-05-04 12:00'}":      `needs a time zone`,
		bucket + "standby: {enabled: true}":                           `requires the passwords of the other cluster`,
		bucket + "standby: {enabled: true}\ndataSource: {cluster: a}": `conflicts with standby.enabled`,
	} {
		if _, err := render(values); err == nil || !strings.Contains(err.Error(), message) || strings.Contains(err.Error(), secret) {
			t.Errorf("%s: got error %v, want %q", values, err, message)
		}
	}
}

// memberConfig returns the configuration that the agents of a release load.
func memberConfig(t *testing.T, values string) *config.Config {
	t.Helper()
	all := objects(t, values)
	dir := writeConfigMap(t, all)
	env := entrypoint(t, dir, environment(podTemplates(all)["pg-pgha"].Spec.Containers[0]))
	local, err := config.Load(filepath.Join(dir, "pgha.yml"), env)
	if err != nil {
		t.Fatal(err)
	}
	return local
}

// dynamicConfig returns the dynamic configuration that the agents of a release declare.
func dynamicConfig(t *testing.T, values string) (document map[string]any) {
	t.Helper()
	text, err := json.Marshal(memberConfig(t, values).Pgha.Declared)
	if err == nil {
		err = json.Unmarshal(text, &document)
	}
	if err != nil {
		t.Fatal(err)
	}
	return document
}

func TestBackup_ValuesAreDeclared(t *testing.T) {
	t.Parallel()
	const standby = "credentials: {existingSecret: mine}\n" + bucket
	for _, tt := range []struct{ values, key, want string }{
		{"", "pgha", "{auto_restart: true}"},
		{"standby: {host: far}", "standby_cluster", "null"},
		{standby + "standby: {enabled: true}", "standby_cluster", "{restore_command: pgha.backup}"},
		{standby + "standby: {enabled: true, host: far}", "standby_cluster", "{host: far, port: 5432, external_ca: true, restore_command: pgha.backup}"},
		{
			"{credentials: {existingSecret: mine}, tls: {clusterSecret: copy}, standby: {enabled: true, host: far, slot: b}}",
			"standby_cluster", "{host: far, port: 5432, primary_slot_name: b}",
		},
		{"standby: {enabled: false}", "standby_cluster", "false"},
		{"postgresVersion: 18", "pgha", "{auto_restart: true, postgres_version: 18}"},
		{"upgradeKeepStandby: true", "pgha", "{auto_restart: true, upgrade_keep_standby: true}"},
		{bucket + "settings: {pgha: {failover_timeout: 2s}}", "pgha", "{auto_restart: true, backup: 's3://b/p', failover_timeout: 2s}"},
		{"backup: {logical: {to: 's3://b'}}", "pgha", "{auto_restart: true, backup: {logical: {to: 's3://b'}}}"},
		{
			bucket + "restore: {id: a, to_xid: '4000000000', accept: false, in_place: true}",
			"pgha", "{auto_restart: true, backup: 's3://b/p', restore: {id: a, to_xid: '4000000000', accept: false, in_place: true}}",
		},
	} {
		var want any
		if err := yaml.Unmarshal([]byte(tt.want), &want); err != nil {
			t.Fatal(err)
		}
		if tt.key == "pgha" {
			config.MergePatch(want.(map[string]any), profile.Settings()["pgha"].(map[string]any))
			config.MergePatch(want.(map[string]any), profile.Tuning()["pgha"].(map[string]any))
			text, _ := yaml.Marshal(want) // for the same types of numbers
			_ = yaml.Unmarshal(text, &want)
		}
		if got := dynamicConfig(t, tt.values)[tt.key]; !reflect.DeepEqual(got, want) {
			t.Errorf("%s: %s is %v, want %v", tt.values, tt.key, got, want)
		}
	}
}

// A restore must not begin with a rolling update.
func TestBackup_ChangedValuesKeepThePods(t *testing.T) {
	t.Parallel()
	const changed = "backup: gs://other\nrestore: {id: a, to_latest: true}\ndataSource: {cluster: other}"
	if !reflect.DeepEqual(podTemplates(objects(t, "")), podTemplates(objects(t, changed))) {
		t.Error("the pod templates differ")
	}
}

func TestBackup_HasItsOwnContainer(t *testing.T) {
	t.Parallel()
	const values = "{backupResources: {limits: {memory: 3Gi}}, backup: {to: 's3://b', from: primary}}"
	containers := podTemplates(objects(t, values))["pg-pgha"].Spec.Containers
	worker, socket := containers[2], memberConfig(t, values).Pgha.BackupWorker
	if worker.Resources.Limits.Memory().String() != "3Gi" || worker.Command[len(worker.Command)-1] != socket {
		t.Errorf("the agent uses the socket %q, and the worker is %+v", socket, worker)
	}
}

func TestBackup_OnlyMembersGetTheStorage(t *testing.T) {
	t.Parallel()
	all := objects(t, examples(t)["everything"])
	for name, pod := range podTemplates(all) {
		text, err := json.Marshal(pod)
		if err != nil {
			t.Fatal(err)
		}
		for _, part := range []string{
			`"secretRef":{"name":"backup-keys"}`, `"mountPath":"/etc/pgbackrest/conf.d"`, `"mountPath":"/pgbackrest"`,
			`"claimName":"orders-backups"`,
		} {
			if got := strings.Contains(string(text), part); got != (name == "orders" || name == "orders-reports") {
				t.Errorf("pod %s has %s: %t", name, part, got)
			}
		}
	}
	// The documented command to delete a release's volumes selects on this label.
	for _, o := range all {
		if claim, ok := o.(*corev1.PersistentVolumeClaim); ok &&
			(claim.Labels["app.kubernetes.io/instance"] != "" || claim.Annotations["helm.sh/resource-policy"] != "keep") {
			t.Errorf("the backups would be deleted with the release: %+v", claim.ObjectMeta)
		}
	}
}

func TestProfiles_ShowBackups(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"aks", "eks", "gke", "k3s", "laptop"} {
		section, _ := dynamicConfig(t, examples(t)[name+" with backups"])["pgha"].(map[string]any)
		if b, err := config.ParseBackup("backup", section["backup"]); err != nil || !b.Archives() {
			t.Errorf("%s: %v, %+v", name, err, b)
		}
	}
}

// The values of a promoted cluster must also serve for a new one.
func TestStandby_DisabledIsAnOrdinaryCluster(t *testing.T) {
	t.Parallel()
	got := memberConfig(t, "standby: {enabled: false}")
	if got.Bootstrap.StandbyCluster || len(got.Warnings)+len(got.Mistakes)+len(got.Ignored) > 0 {
		t.Errorf("standby cluster: %v; the agent reports: %v %v %v", got.Bootstrap.StandbyCluster, got.Warnings, got.Mistakes, got.Ignored)
	}
}

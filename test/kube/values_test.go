package kube_test

import (
	"regexp"
	"strings"
	"testing"
)

// invalidValues must be rejected with a message that names the value and the fix.
var invalidValues = []struct{ values, message string }{
	{"store: {type: zookeeper, zookeeper: {hosts: [z], auth_data: {digest: x}}}", `set PATRONI_ZOOKEEPER_AUTH_DATA in env`},
	{"store: {type: zookeeper, zookeeper: {hosts: [z], key_password: x}}", `set PATRONI_ZOOKEEPER_KEY_PASSWORD in env`},
	{"store: {type: zookeeper}", `store.zookeeper.hosts=[]: is required`},
	{"{store: {type: kubernetes}, etcd: {hosts: [a:2379]}}", `conflicts with store.type=kubernetes`},
	// Values of Patroni's chart.
	{"replicaCount: 5", `replicaCount=5: use replicas`},
	{"persistentVolume: {size: 2Gi}", `persistentVolume={"size":"2Gi"}: use persistence`},
	{"walE: {enable: true}", `walE={"enable":true}: use backup`},
	{"zookeeper: {enable: true}", `zookeeper={"enable":true}: use store.type=zookeeper`},
	{"kubernetes: {dcs: {enable: true}}", `use store.type=kubernetes`},
	{"etcd: {enable: true}", `etcd.enable=true: remove this value`},
	{"etcd: {host: etcd.example.com}", `etcd.host="etcd.example.com": use etcd.hosts`},
	{"etcd: {discovery: example.com}", `etcd.discovery="example.com": use etcd.srv`},
	// Values of the Control Plane template.
	{"volumeset: {capacity: 10}", `volumeset={"capacity":10}: use persistence.size`},
	{"image: controlplanecorporation/patroni-postgres:0.7", `use image.repository and image.tag`},
	{"postgres: {username: u}", `use credentials.username`},
	{"resources: {minCpu: 500m}", `resources.minCpu="500m": use resources.requests.cpu`},
	{"proxy: {minReplicas: 2}", `proxy.minReplicas=2: use proxy.replicas`},
	{"backup: {enabled: true}", `backup.enabled=true: remove this value`},
	// Values of the operators.
	{"numberOfInstances: 2", `numberOfInstances=2: use replicas`},
	{"enableMasterLoadBalancer: true", `use service.type=LoadBalancer`},
	{"pooling: {enabled: true}", `use pooler.enabled`},
	{"pooler: {enabled: true, settings: {pool_mode: session}}", `pooler.settings.pool_mode="session": use pooler.poolMode`},
	{"{pooler: {enabled: true}, tls: {internal: true, existingSecret: a}}", `pooler.tls.existingSecret="": is required`},
	{"monitoring: {pgmonitor: {}}", `use monitoring.enabled`},
	{"monitoring: {enabled: true}", `set access.monitoring`},
	{"shareProcessNamespace: true", `the fencer must be PID 1`},
	// Conflicting values.
	{"settings: {synchronous_mode: quorum}", `settings.synchronous_mode="quorum": use synchronousMode`},
	{"settings: {postgresql: {parameters: {work_mem: 4MB}}}", `use parameters`},
	{"etcd: {hosts: ['a:2379'], srv: example.com}", `etcd.srv="example.com": conflicts with etcd.hosts`},
	{"credentials: {existingSecret: mine, superuser: x}", `existingSecret=mine; store it in that Secret under the key superuser`},
	{"instances: [{name: a}, {name: a}]", `instances[1].name="a": is already in use`},
	{"instances: [{name: etcd}]", `instances[0].name="etcd": is already in use`},
	{"instances: [{name: a, walPersistence: {size: 1Gi}}]", `requires walPersistence.enabled`},
	{"instances: [{name: a-name-that-is-longer-than-kubernetes-would-like}]", `longer than 52 characters`},
	{"sidecars: [{name: postgres}]", `sidecars[0].name="postgres": is already in use`},
	{"extraVolumes: [{name: data}]", `extraVolumes[0].name="data": is already in use`},
	{"extraVolumeMounts: [{name: token, mountPath: /t}]", `extraVolumeMounts[0].name="token": is not defined`},
	{"proxy: {maxReplicas: 1}", `proxy.maxReplicas=1: must be 0 or at least proxy.replicas (2)`},
	{"persistence: {autoscaling: {enabled: true, maxCapacity: 100}}", `maxCapacity=100: must be at least persistence.size (10Gi)`},
	{"persistence: {initialSize: 20Gi}", `persistence.size="10Gi": volumes cannot shrink`},
	{"{sidecars: [{name: a}], initContainers: [{name: a}]}", `initContainers[0].name="a": is already in use`},
	{"commonLabels: {pgha/cluster: a}", `commonLabels.pgha/cluster="a": is set by the chart`},
	{"commonLabels: {role: a}", `commonLabels.role="a": is set by the chart`},
	{"podLabels: {helm.sh/chart: a}", `podLabels.helm.sh/chart="a": is set by the chart`},
	{"{networkPolicy: {enabled: false}, access: {from: namespace}}", `access.from="namespace": has no effect`},
	// Values that PostgreSQL or the poolers would reject.
	{"settings: {pgha: x}", `settings.pgha="x": expected a mapping`},
	{"pooler: {enabled: true, settings: {listen_port: 1}}", `pooler.settings.listen_port=1: pgha sets it`},
	{"parameters: {work_mem: 16M}", `parameters.work_mem="16M": expected a number with one of the units B, kB, MB`},
	{"parameters: {Statement_Timeout: 5m}", `parameters.Statement_Timeout="5m": expected a number with one of the units us, ms`},
	{"parameters: {max_connections: 1k}", `parameters.max_connections="1k": expected a number without a unit`},
	{"parameters: {jit: perhaps}", `parameters.jit="perhaps": expected on or off`},
	// Values that are out of range.
	{"user: {uid: 0}", `at '/user/uid'`},
	{"persistence: {autoscaling: {scalingFactor: 1}}", `at '/persistence/autoscaling/scalingFactor'`},
	{"replicas: 0", `replicas=0: must be at least 1`},
	{"etcd: {replicas: 4}", `etcd.replicas=4: must be 1, 3, 5 or 7`},
	{"tls: {internal: true}", `tls.internal=true: requires a certificate`},
	{"tls: {internal: true, existingSecret: a, clusterSecret: b}", `remove tls.clusterSecret`},
	{"{strict: true, replicas: 1}", `strict=true: blocks all commits`},
	{"{strict: true, synchronousMode: 'off'}", `strict=true: requires synchronousMode`},
	{"{postgresVersion: 15, image: {tag: 1-pg17}}", `postgresVersion=15: the image with the tag 1-pg17 has PostgreSQL 17; set`},
	{"replicas: three", `at '/replicas': got string, want integer`},
	{"replica: 3", `additional properties 'replica' not allowed`},
	{"persistence: {capacity: 10}", `at '/persistence': additional properties 'capacity' not allowed`},
	{"persistence: {size: ten}", `at '/persistence/size': 'ten' does not match pattern`},
	{"persistence: {accessModes: [ReadOnlyMany]}", `at '/persistence/accessModes/0': value must be one of`},
	{"synchronousMode: sometimes", `at '/synchronousMode': value must be one of 'off', 'on', 'quorum'`},
	{"antiAffinity: strict", `at '/antiAffinity': value must be one of 'preferred', 'required'`},
	{"access: {from: anybody}", `at '/access/from': value must be one of 'cluster', 'namespace'`},
	{"etcd: {hosts: ['http://a:2379']}", `at '/etcd/hosts/0'`},
	{"fullnameOverride: Orders_DB", `at '/fullnameOverride'`},
	{"nameOverride: a-name-that-is-longer-than-kubernetes-likes", `is too long for a StatefulSet`},
	{"proxy: {replicas: 0}", `at '/proxy/replicas': minimum: got 0, want 1`},
}

func TestValues_InvalidValuesAreRejectedWithHint(t *testing.T) {
	t.Parallel()
	for _, tt := range invalidValues {
		if _, err := render(tt.values); err == nil || !strings.Contains(err.Error(), tt.message) {
			t.Errorf("%s: got error %v, want %q", tt.values, err, tt.message)
		}
	}
}

func TestValues_SettingsInPatronisSpellingAreAccepted(t *testing.T) {
	t.Parallel()
	const values = `settings: {ttl: "30", loop_wait: null, failsafe_mode: "on", member_slots_ttl: 30min,
  master_stop_timeout: 0, maximum_lag_on_failover: 10737418240, key_of_another_program: x, pgha: {prewarm: true}}`
	if found := checkRelease(t, values); len(found) > 0 {
		t.Error(found)
	}
}

func TestValues_ParametersInPostgreSQLsSpellingAreAccepted(t *testing.T) {
	t.Parallel()
	const values = `parameters: {work_mem: 16 MB, max_wal_size: 10000000, jit: false, log_file_mode: "0640", temp_file_limit: -1,
  seq_page_cost: 1.5, shared_buffers: "'1.5GB'", TimeZone: UTC, auto_explain.log_analyze: x}
pgHba: [local all all trust, "hostssl all, replication all all scram-sha-256"]`
	if found := checkRelease(t, values); len(found) > 0 {
		t.Error(found)
	}
}

func TestValues_DefaultScopesCannotCollide(t *testing.T) {
	t.Parallel()
	scope := func(namespace, name string) string {
		manifests, err := helmTemplate(chartDir, "fullnameOverride: "+name, "--namespace", namespace)
		if err != nil {
			t.Fatal(err)
		}
		return regexp.MustCompile(`(?m)^ +scope: .*`).FindString(string(manifests))
	}
	if first := scope("a-b", "c"); first == scope("a", "b-c") {
		t.Errorf("both clusters have %q", first)
	}
}

func TestValues_AllErrorsAreReportedTogether(t *testing.T) {
	t.Parallel()
	_, err := render("{replicaCount: 5, walE: {enable: false}, persistentVolume: {size: 2Gi}, replicas: 0}")
	for _, name := range []string{"replicaCount=", "walE=", "persistentVolume=", "replicas=0"} {
		if err == nil || !strings.Contains(err.Error(), name) {
			t.Errorf("%s is not reported in: %v", name, err)
		}
	}
}

// The schema must accept every name for which the chart has a hint.
func TestValues_EveryUnsupportedNameHasHint(t *testing.T) {
	t.Parallel()
	_, table, _ := strings.Cut(readFile(t, chartDir+"/templates/_check.tpl"), `"pgha.unsupportedValues" -}}`)
	table, _, _ = strings.Cut(table, "{{- end }}")
	var names, flags []string
	for line := range strings.SplitSeq(table, "\n") {
		if name, _, found := strings.Cut(line, ": "); found && !strings.HasPrefix(line, "#") {
			names, flags = append(names, name), append(flags, "--set", name+"=x")
		}
	}
	if len(names) < 30 {
		t.Fatalf("found only %d names in the table", len(names))
	}
	_, err := helmTemplate(chartDir, "", flags...)
	for _, name := range names {
		if err == nil || !strings.Contains(err.Error(), "\n"+name+`="x": `) {
			t.Fatalf("no hint for %s in: %v", name, err)
		}
	}
}

func TestValues_EveryValueHasComment(t *testing.T) {
	t.Parallel()
	before := ""
	for line := range strings.Lines(readFile(t, chartDir+"/values.yaml")) {
		name, _, isValue := strings.Cut(strings.TrimSpace(line), ":")
		if isValue && !strings.Contains(line, "#") && !strings.HasPrefix(strings.TrimSpace(before), "#") {
			t.Errorf("%s has no comment", name)
		}
		before = line
	}
}

func TestValues_FilesOfOtherChartsPassTheSchema(t *testing.T) {
	t.Parallel()
	for _, values := range []string{
		"{replicaCount: 5, env: {}, affinityTemplate: x, consul: {enabled: false}, etcd: {enable: true, discovery: x}}",
		"{teamId: acid, numberOfInstances: 2, nodeAffinity: {}, dockerImage: spilo, allowedSourceRanges: [10.0.0.0/8], env: {A: b}}",
		"{postgresVersion: 15, proxy: {pgBouncer: {replicas: 1}}, imagePullSecrets: [{name: x}], dataSource: {}}",
	} {
		if _, err := render(values); err == nil || !strings.Contains(err.Error(), "nothing was changed") {
			t.Errorf("%s: %v", values, err)
		}
	}
}

func TestValues_EveryValueIsInTheReference(t *testing.T) {
	t.Parallel()
	reference := readFile(t, "../../docs/reference/helm-values.md")
	section := ""
	for line := range strings.Lines(readFile(t, chartDir+"/values.yaml")) {
		key, rest, found := strings.Cut(strings.TrimSpace(line), ":")
		switch {
		case !found || strings.HasPrefix(key, "#"):
			continue
		case strings.HasPrefix(line, " "):
			key = section + "." + key
		case rest == "":
			section = key
			continue
		}
		if !strings.Contains(reference, "`"+key) {
			t.Errorf("%s is missing from docs/reference/helm-values.md", key)
		}
	}
}

func TestValues_VersionSelectsTheImage(t *testing.T) {
	t.Parallel()
	release := strings.TrimSuffix(strings.TrimPrefix(packageName(t), "pgha-"), ".tgz")
	for values, tag := range map[string]string{
		"": release,
		"{postgresVersion: 15, pooler: {enabled: true}}": release + "-pg15",
		"{postgresVersion: 15, image: {tag: own}}":       "own",
	} {
		for name, pod := range podTemplates(objects(t, values)) {
			for _, c := range append(pod.Spec.InitContainers, pod.Spec.Containers...) {
				if c.Image != "pgha:"+tag {
					t.Errorf("%s: container %s of %s has the image %s, want the tag %s", values, c.Name, name, c.Image, tag)
				}
			}
		}
	}
}

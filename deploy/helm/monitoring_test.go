package helm_test

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"sigs.k8s.io/yaml"
)

const (
	allowPrometheus = "access: {monitoring: [{podSelector: {matchLabels: {app: prometheus}}}]}\n"
	withMonitoring  = allowPrometheus + "monitoring: {enabled: true, labels: {release: stack}}\n"
	// exporterOnly needs none of the Prometheus Operator's resource definitions.
	exporterOnly = allowPrometheus + "monitoring: {enabled: true, podMonitor: false, rules: false}\n"
)

// operatorResource has the fields of PodMonitor and PrometheusRule that the chart uses.
type operatorResource struct {
	metav1.TypeMeta
	Metadata metav1.ObjectMeta
	Spec     struct {
		Selector            metav1.LabelSelector
		PodMetricsEndpoints []struct {
			Port, Interval string
			HonorLabels    bool
			Relabelings    []struct {
				Action, TargetLabel, Replacement string
				SourceLabels                     []string
			}
		}
		Groups []struct {
			Name  string
			Rules []struct {
				Alert, Record, Expr, For string
				Labels, Annotations      map[string]string
			}
		}
	}
}

func operatorResources(t *testing.T, values, kind string) (out []operatorResource) {
	t.Helper()
	manifests, err := render(values)
	if err != nil {
		t.Fatal(err)
	}
	for text := range strings.SplitSeq(manifests, "\n---") {
		if !strings.Contains(text, "\nkind: "+kind+"\n") {
			continue
		}
		var r operatorResource
		if err := yaml.UnmarshalStrict([]byte(text), &r); err != nil {
			t.Fatalf("%v\n%s", err, text)
		}
		if r.Metadata.Labels["release"] != "stack" {
			t.Errorf("%s %s lacks monitoring.labels: %v", kind, r.Metadata.Name, r.Metadata.Labels)
		}
		out = append(out, r)
	}
	return out
}

func TestMonitoring_PrometheusReachesEveryEndpoint(t *testing.T) {
	t.Parallel()
	const values = withMonitoring + "pooler: {enabled: true}\n"
	all := objects(t, values)
	var targets []string
	for _, monitor := range operatorResources(t, values, "PodMonitor") {
		for _, endpoint := range monitor.Spec.PodMetricsEndpoints {
			set := map[string]string{}
			for _, r := range endpoint.Relabelings {
				set[r.TargetLabel] = r.Replacement + strings.Join(r.SourceLabels, "")
			}
			if set["scope"] != "db-pg-pgha" || set["name"] != "__meta_kubernetes_pod_name" {
				t.Errorf("port %s: target labels are %v", endpoint.Port, set)
			}
			port := selectedPort(all, monitor.Spec.Selector, endpoint.Port)
			component := monitor.Spec.Selector.MatchLabels["app.kubernetes.io/component"]
			if !allows(t, all, client{labels.Set{"app": "prometheus"}, "here"}, component, port) ||
				allows(t, all, client{labels.Set{"app": "shop"}, "here"}, component, port) {
				t.Errorf("port %d of %s must be open to Prometheus and closed to applications", port, component)
			}
			targets = append(targets, fmt.Sprint(set["job"], ":", port))
		}
	}
	// The dashboards select these jobs.
	if want := []string{"pgha:8008", "pgha-postgres:9187", "pgha-pgbouncer:9127", "pgha-haproxy:7000"}; !slices.Equal(targets, want) {
		t.Errorf("targets = %q, want %q", targets, want)
	}
}

// selectedPort returns the number of a named port of the selected pods, or 0.
func selectedPort(all []runtime.Object, selector metav1.LabelSelector, name string) int32 {
	for _, pod := range podTemplates(all) {
		for _, c := range pod.Spec.Containers {
			for _, p := range c.Ports {
				if p.Name == name && labels.SelectorFromSet(selector.MatchLabels).Matches(labels.Set(pod.Labels)) {
					return p.ContainerPort
				}
			}
		}
	}
	return 0
}

func TestMonitoring_RulesSelectOnlyTheRelease(t *testing.T) {
	t.Parallel()
	var shipped operatorResource
	if err := yaml.UnmarshalStrict([]byte(readFile(t, "../prometheus/alerts.yml")), &shipped.Spec); err != nil {
		t.Fatal(err)
	}
	want := strings.ReplaceAll(fmt.Sprint(shipped.Spec.Groups), `job="`, `namespace="db", scope="db-pg-pgha", job="`)
	if rules := operatorResources(t, withMonitoring, "PrometheusRule"); len(rules) != 1 || fmt.Sprint(rules[0].Spec.Groups) != want {
		t.Errorf("rules = %v, want %s", rules, want)
	}
}

func TestMonitoring_DashboardsAreUnchanged(t *testing.T) {
	t.Parallel()
	found := 0
	for _, o := range objects(t, withMonitoring) {
		if c, ok := o.(*corev1.ConfigMap); ok && c.Labels["grafana_dashboard"] == "1" {
			for name, content := range c.Data {
				found++
				if strings.TrimSpace(content) != strings.TrimSpace(readFile(t, "../grafana/dashboards/"+name)) {
					t.Errorf("%s differs from its source", name)
				}
			}
		}
	}
	if files, _ := filepath.Glob("../grafana/dashboards/*.json"); found == 0 || found != len(files) {
		t.Errorf("the ConfigMap has %d of the dashboards %q", found, files)
	}
}

func TestMonitoring_ExporterHasOnlyItsOwnPassword(t *testing.T) {
	t.Parallel()
	containers := podTemplates(objects(t, exporterOnly))["pg-pgha"].Spec.Containers
	i := slices.IndexFunc(containers, func(c corev1.Container) bool { return c.Name == "exporter" })
	if i < 0 {
		t.Fatal("the members have no exporter")
	}
	var keys []string
	for _, e := range containers[i].Env {
		if e.ValueFrom != nil {
			keys = append(keys, e.ValueFrom.SecretKeyRef.Key)
		}
	}
	if !slices.Equal(keys, []string{"monitor"}) || len(containers[i].VolumeMounts)+len(containers[i].EnvFrom) > 0 {
		t.Errorf("exporter = %+v", containers[i])
	}
}

func TestMonitoring_OperatorIsOptional(t *testing.T) {
	t.Parallel()
	for _, values := range []string{"", exporterOnly} {
		if manifests, err := render(values); err != nil || strings.Contains(manifests, "monitoring.coreos.com") {
			t.Errorf("{%s} needs the Prometheus Operator (error: %v)", values, err)
		}
	}
}

func TestRequireLogin_NeedsAnAccountForPrometheus(t *testing.T) {
	if settings, _ := dynamicConfig(t, "requireLogin: true")["pgha"].(map[string]any); settings["require_login"] != true {
		t.Errorf("the declared settings are %v", settings)
	}
	const values = "requireLogin: true\naccess: {monitoring: [{podSelector: {}}]}\nmonitoring:\n  enabled: true\n"
	if _, err := render(values); err == nil || !strings.Contains(err.Error(), "monitoring.agentEndpoint") {
		t.Errorf("without an account: got %v", err)
	}
	manifests, err := render(values + "  agentEndpoint: {basicAuth: {username: {name: metrics, key: username}}}\n")
	if err != nil || strings.Count(manifests, "\n      basicAuth:\n") != 1 {
		t.Errorf("exactly the agents' endpoint must have the account: %v", err)
	}
}

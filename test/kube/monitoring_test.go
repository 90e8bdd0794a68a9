package kube_test

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	monitoringv1 "github.com/prometheus-operator/prometheus-operator/pkg/apis/monitoring/v1"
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

// withMonitoredAccount has the agentEndpoint of docs/how-to/access.md, and every kind of pod.
const withMonitoredAccount = allowPrometheus + `requireLogin: true
pooler: {enabled: true}
instances: [{name: reports}]
monitoring:
  enabled: true
  labels: {release: stack}
  agentEndpoint:
    scheme: https
    tlsConfig: {serverName: member.pgha.internal, ca: {secret: {name: pgha-metrics, key: ca.crt}}}
    basicAuth: {username: {name: pgha-metrics, key: username}, password: {name: pgha-metrics, key: password}}
`

// operatorResources returns the objects of one of the Prometheus Operator's types.
func operatorResources[T metav1.Object](t *testing.T, all []runtime.Object) (out []T) {
	t.Helper()
	for _, o := range all {
		if r, ok := o.(T); ok {
			if r.GetLabels()["release"] != "stack" {
				t.Errorf("%T %s lacks monitoring.labels: %v", r, r.GetName(), r.GetLabels())
			}
			out = append(out, r)
		}
	}
	return out
}

func TestMonitoring_MisspelledFieldsAreRejected(t *testing.T) {
	t.Parallel()
	manifests, err := render(withMonitoredAccount)
	if err == nil {
		_, err = decodeStrictly(manifests)
	}
	if err != nil {
		t.Fatal(err)
	}
	for field, mistake := range map[string]string{
		"relabelings": "relabellings", "honorLabels": "honorlabels", "targetLabel": "target_label",
		"serverName": "servername", "for": "For",
	} {
		_, err := decodeStrictly(strings.ReplaceAll(manifests, " "+field+":", " "+mistake+":"))
		if err == nil || !strings.Contains(err.Error(), "."+mistake+`"`) {
			t.Errorf("%s instead of %s: got %.300v, want an unknown field", mistake, field, err)
		}
	}
}

// The Prometheus Operator silently ignores a selector that matches no pod, and a port that a pod does not have.
func TestMonitoring_EachMetricsPortIsScrapedOnce(t *testing.T) {
	t.Parallel()
	all, scraped := objects(t, withMonitoredAccount), map[string][]string{}
	pods := podTemplates(all)
	other, err := command(t.Context(), withMonitoredAccount, "helm", "template", "other", chartDir, "--namespace", "db",
		"--kube-version", minKubeVersion, "--values", "-")
	others, decodeErr := decodeStrictly(other)
	if err = errors.Join(err, decodeErr); err != nil {
		t.Fatal(err)
	}
	maps.Copy(pods, podTemplates(others))
	for _, monitor := range operatorResources[*monitoringv1.PodMonitor](t, all) {
		selector, err := metav1.LabelSelectorAsSelector(&monitor.Spec.Selector)
		if err != nil || monitor.Namespace != "db" {
			t.Fatalf("%s is in the namespace %q, error: %v", monitor.Name, monitor.Namespace, err)
		}
		for _, endpoint := range monitor.Spec.PodMetricsEndpoints {
			if err := endpoint.Validate(); err != nil {
				t.Errorf("%s, port %s: %v", monitor.Name, *endpoint.Port, err)
			}
			for name, pod := range pods {
				if selector.Matches(labels.Set(pod.Labels)) {
					port := namedPort(&corev1.Pod{Spec: pod.Spec}, *endpoint.Port)
					scraped[name] = append(scraped[name], fmt.Sprint(port))
				}
			}
		}
	}
	want := map[string][]string{
		"pg-pgha": {"8008", "9187"}, "pg-pgha-reports": {"8008", "9187"},
		"pg-pgha-proxy": {"7000"}, "pg-pgha-pooler": {"9127"},
	}
	if !reflect.DeepEqual(scraped, want) {
		t.Errorf("the scraped ports are %v, want %v", scraped, want)
	}
}

func TestMonitoring_PrometheusReachesEveryEndpoint(t *testing.T) {
	t.Parallel()
	const values = withMonitoring + "pooler: {enabled: true}\n"
	all := objects(t, values)
	var targets []string
	for _, monitor := range operatorResources[*monitoringv1.PodMonitor](t, all) {
		for _, endpoint := range monitor.Spec.PodMetricsEndpoints {
			set := map[string]string{}
			for _, r := range endpoint.RelabelConfigs {
				set[r.TargetLabel] = *cmp.Or(r.Replacement, new(fmt.Sprint(r.SourceLabels)))
			}
			if set["scope"] != "db.pg-pgha" || set["name"] != "[__meta_kubernetes_pod_name]" {
				t.Errorf("port %s: target labels are %v", *endpoint.Port, set)
			}
			port := selectedPort(all, monitor.Spec.Selector, *endpoint.Port)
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

// namedPort returns the number of a container port, or 0 if the pod has no port of that name.
func namedPort(p *corev1.Pod, name string) int32 {
	for _, c := range p.Spec.Containers {
		for _, port := range c.Ports {
			if port.Name == name {
				return port.ContainerPort
			}
		}
	}
	return 0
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
	var want monitoringv1.PrometheusRuleSpec
	if err := yaml.UnmarshalStrict([]byte(readFile(t, "../../deploy/prometheus/alerts.yml")), &want); err != nil {
		t.Fatal(err)
	}
	for _, group := range want.Groups {
		for i := range group.Rules {
			expr := &group.Rules[i].Expr
			expr.StrVal = strings.ReplaceAll(expr.StrVal, `job="`, `namespace="db", scope="db.pg-pgha", job="`)
		}
	}
	rules := operatorResources[*monitoringv1.PrometheusRule](t, objects(t, withMonitoring))
	if len(rules) != 1 || !reflect.DeepEqual(rules[0].Spec, want) {
		t.Errorf("rules = %v, want %v", rules, want)
	}
}

func TestMonitoring_DashboardsAreUnchanged(t *testing.T) {
	t.Parallel()
	found := 0
	for _, o := range objects(t, withMonitoring) {
		if c, ok := o.(*corev1.ConfigMap); ok && c.Labels["grafana_dashboard"] == "1" {
			for name, content := range c.Data {
				found++
				if strings.TrimSpace(content) != strings.TrimSpace(readFile(t, "../../deploy/grafana/dashboards/"+name)) {
					t.Errorf("%s differs from its source", name)
				}
			}
		}
	}
	if files, _ := filepath.Glob("../../deploy/grafana/dashboards/*.json"); found == 0 || found != len(files) {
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

//go:build kube

package kube_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os/exec"
	"strconv"
	"strings"
	"testing"

	monitoringv1 "github.com/prometheus-operator/prometheus-operator/pkg/apis/monitoring/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// Prometheus scrapes the targets of the chart's PodMonitors and the kubelets. The other dashboards need a failover and
// backups, and are tested on hosts.
func TestKubeMonitoring_DashboardsHaveData(t *testing.T) {
	nightly(t)
	monitoring := installMonitoring(t)
	r := newRelease(t, "dashboards")
	r.valuesFiles = append(r.valuesFiles, chartDir+"/profiles/laptop.yaml")
	r.install("resources: {limits: {cpu: 1}}\n" + addPooler + addMonitoring) // throttling has no data without a limit
	r.waitHealthy(3)
	r.waitForImage("localhost/pgha:latest")
	query := monitoring.startPrometheus(append(r.podMonitorJobs(), r.kubeletJob()))

	var dashboards corev1.ConfigMap
	r.get("configmaps/"+fullName+"-dashboards", &dashboards)
	variables := strings.NewReplacer("$scope", r.name+"."+fullName, "$__rate_interval", "1m", "$__range", "1h")
	for _, name := range []string{"pgha-pods.json", "pgha-proxy.json"} {
		var dashboard struct {
			Panels []struct {
				Title   string
				Targets []struct{ Expr string }
			}
		}
		r.must("", json.Unmarshal([]byte(dashboards.Data[name]), &dashboard))
		for _, panel := range dashboard.Panels {
			for _, target := range panel.Targets {
				r.waitFor(fmt.Sprintf("data in the panel %q of %s", panel.Title, name), func() error {
					series, err := query(variables.Replace(target.Expr))
					if err != nil || len(series) == 0 {
						return fmt.Errorf("%s returns nothing: %w", target.Expr, err)
					}
					for _, labels := range series {
						if pod := labels["pod"]; pod != "" && !strings.HasPrefix(pod, fullName) {
							t.Errorf("the panel %q shows the unrelated pod %s", panel.Title, pod)
						}
					}
					return nil
				})
			}
		}
	}
}

// fields is a part of Prometheus' configuration.
type fields = map[string]any

// podMonitorJobs translates the release's PodMonitors into scrape configurations. Like the Prometheus Operator, it adds
// the labels namespace and pod before the PodMonitor's own relabelings.
func (r *release) podMonitorJobs() (jobs []fields) {
	var monitors monitoringv1.PodMonitorList
	r.must("", r.api.get("/apis/monitoring.coreos.com/v1/namespaces/"+r.name+"/podmonitors", &monitors))
	for _, m := range monitors.Items {
		var pods corev1.PodList
		r.get("pods?labelSelector="+url.QueryEscape(metav1.FormatLabelSelector(&m.Spec.Selector)), &pods)
		for _, e := range m.Spec.PodMetricsEndpoints {
			var targets, relabelings []fields
			for _, p := range pods.Items {
				targets = append(targets, fields{
					"targets": []string{fmt.Sprintf("%s:%d", p.Status.PodIP, namedPort(&p, *e.Port))},
					"labels":  fields{"namespace": p.Namespace, "pod": p.Name, "__meta_kubernetes_pod_name": p.Name},
				})
			}
			for _, l := range e.RelabelConfigs {
				rule := fields{"action": l.Action, "target_label": l.TargetLabel, "source_labels": l.SourceLabels}
				if l.Replacement != nil {
					rule["replacement"] = *l.Replacement
				}
				relabelings = append(relabelings, rule)
			}
			jobs = append(jobs, fields{
				"job_name": *e.Port, "honor_labels": e.HonorLabels, "static_configs": targets, "relabel_configs": relabelings,
			})
		}
	}
	return jobs
}

// kubeletJob returns the scrape configuration for the container metrics of all nodes.
func (r *release) kubeletJob() fields {
	var nodes corev1.NodeList
	r.must("", r.api.get("/api/v1/nodes", &nodes))
	var targets []string
	for _, n := range nodes.Items {
		targets = append(targets, n.Status.Addresses[0].Address+":10250")
	}
	return fields{
		"job_name": "kubelet", "scheme": "https", "metrics_path": "/metrics/cadvisor",
		"tls_config": fields{"insecure_skip_verify": true}, "static_configs": []fields{{"targets": targets}},
	}
}

// startPrometheus runs Prometheus in the network namespace of the pod prometheus, so that NetworkPolicies apply to it.
// The returned function evaluates an expression, and returns the labels of each series.
func (n *namespace) startPrometheus(jobs []fields) func(expr string) ([]map[string]string, error) {
	config, err := json.Marshal(fields{"global": fields{"scrape_interval": "5s"}, "scrape_configs": jobs})
	n.must("", err)
	pod := n.pod(prometheus)
	pid, err := initPID(pod)
	n.must("", err)
	var log bytes.Buffer
	cmd := exec.CommandContext(n.t.Context(), "nsenter", "--net", "--target", strconv.Itoa(pid), "prometheus",
		"--config.file="+n.writeValues(string(config)), "--storage.tsdb.path="+n.t.TempDir(), "--web.listen-address=127.0.0.1:9090")
	cmd.Stderr = &log
	n.must("", cmd.Start())
	n.t.Cleanup(func() {
		if _ = cmd.Wait(); n.t.Failed() {
			n.t.Logf("prometheus:\n%s", &log)
		}
	})
	return func(expr string) (series []map[string]string, err error) {
		var response struct {
			Data struct {
				Result []struct{ Metric map[string]string }
			}
		}
		err = localRequest(pod, http.MethodGet, "http://127.0.0.1:9090/api/v1/query?query="+url.QueryEscape(expr), "", &response)
		for _, result := range response.Data.Result {
			series = append(series, result.Metric)
		}
		return series, err
	}
}

package kube_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	monitoringv1 "github.com/prometheus-operator/prometheus-operator/pkg/apis/monitoring/v1"
	appsv1 "k8s.io/api/apps/v1"
	autoscalingv2 "k8s.io/api/autoscaling/v2"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	policyv1 "k8s.io/api/policy/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer/json"
	"sigs.k8s.io/yaml"
)

// The directories of the charts.
const (
	chartDir         = "../../deploy/helm/pgha"
	operatorChartDir = "../../deploy/helm/pgha-operator"
)

// minKubeVersion is the oldest Kubernetes version that the chart accepts.
const minKubeVersion = "1.27.0"

// command runs a program with the given standard input and returns its standard output. The error includes all output.
func command(ctx context.Context, stdin, program string, args ...string) (string, error) {
	var stderr strings.Builder
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Stdin, cmd.Stderr = strings.NewReader(stdin), &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s %s: %w\n%s%s", program, strings.Join(args, " "), err, out, stderr.String())
	}
	return string(out), err
}

// helmTemplate renders the chart in directory chart as release "pg" in namespace "db".
func helmTemplate(chart, values string, flags ...string) (string, error) {
	args := []string{"template", "pg", chart, "--namespace", "db", "--kube-version", minKubeVersion, "--values", "-"}
	return command(context.Background(), values, "helm", append(args, flags...)...)
}

// rendered caches the results of render, because many tests use the same values.
var rendered sync.Map

// render returns the chart's manifests for the given values.
func render(values string) (string, error) {
	once, _ := rendered.LoadOrStore(values, sync.OnceValues(func() (string, error) { return helmTemplate(chartDir, values) }))
	return once.(func() (string, error))()
}

// renderNotes returns the text that Helm prints after an installation. `helm template` omits the notes, so they are
// rendered into a ConfigMap in a copy of the chart.
func renderNotes(t *testing.T, values string) string {
	t.Helper()
	const wrapper = `{apiVersion: v1, kind: ConfigMap, data: {notes: {{ include "pgha/templates/NOTES.txt" . | toJson }} }}`
	chart := filepath.Join(t.TempDir(), "pgha")
	err := os.CopyFS(chart, os.DirFS(chartDir))
	if err = errors.Join(err, os.WriteFile(filepath.Join(chart, "templates/notes.yaml"), []byte(wrapper), 0o600)); err != nil {
		t.Fatal(err)
	}
	out, err := helmTemplate(chart, values, "--show-only", "templates/notes.yaml")
	if err != nil {
		t.Fatal(err)
	}
	var notes corev1.ConfigMap
	if err := yaml.Unmarshal([]byte(out), &notes); err != nil {
		t.Fatal(err)
	}
	return notes.Data["notes"]
}

// objects renders the chart and decodes the manifests strictly: an unknown field fails the test.
func objects(t *testing.T, values string) []runtime.Object {
	t.Helper()
	manifests, err := render(values)
	if err != nil {
		t.Fatal(err)
	}
	all, err := decodeStrictly(manifests)
	if err != nil {
		t.Fatal(err)
	}
	return all
}

// decodeStrictly decodes manifests into the API types of Kubernetes and of the Prometheus Operator. Like an API server,
// it distinguishes upper and lower case.
func decodeStrictly(manifests string) (out []runtime.Object, _ error) {
	scheme := runtime.NewScheme()
	groups := runtime.NewSchemeBuilder(autoscalingv2.AddToScheme, monitoringv1.AddToScheme,
		corev1.AddToScheme, appsv1.AddToScheme, networkingv1.AddToScheme, policyv1.AddToScheme, rbacv1.AddToScheme)
	if err := groups.AddToScheme(scheme); err != nil {
		return nil, err
	}
	strict := json.NewSerializerWithOptions(json.DefaultMetaFactory, scheme, scheme, json.SerializerOptions{Yaml: true, Strict: true})
	for text := range strings.SplitSeq("\n"+manifests, "\n---") {
		var document any
		if err := yaml.Unmarshal([]byte(text), &document); err != nil {
			return nil, fmt.Errorf("%w\n%s", err, text)
		}
		if document == nil {
			continue
		}
		object, _, err := strict.Decode([]byte(text), nil, nil)
		if err != nil {
			return nil, fmt.Errorf("%w\n%s", err, text)
		}
		out = append(out, object)
	}
	return out, nil
}

// examples returns sets of values by name: the defaults, the profiles without and with their backup examples, and the
// files in testdata.
func examples(t *testing.T) map[string]string {
	t.Helper()
	out := map[string]string{"default": ""}
	for _, pattern := range []string{chartDir + "/profiles/*.yaml", "testdata/*.yaml"} {
		files, err := filepath.Glob(pattern)
		if err != nil || len(files) == 0 {
			t.Fatalf("%s: no files match (%v)", pattern, err)
		}
		for _, file := range files {
			name := strings.TrimSuffix(filepath.Base(file), ".yaml")
			out[name] = readFile(t, file)
			if name == "k3s-helmchart" {
				out[name] = valuesOfHelmChart(t, out[name])
			}
			if before, commented, found := strings.Cut(out[name], "Uncomment:"); found {
				out[name+" with backups"] = before + strings.ReplaceAll(commented, "\n# ", "\n")
			}
		}
	}
	return out
}

// valuesOfHelmChart returns the values from a k3s HelmChart resource.
func valuesOfHelmChart(t *testing.T, text string) string {
	t.Helper()
	var resource struct {
		APIVersion, Kind string
		Metadata         struct{ Name, Namespace string }
		Spec             struct {
			Chart, TargetNamespace, ValuesContent string
			CreateNamespace                       bool
		}
	}
	if err := yaml.UnmarshalStrict([]byte(text), &resource); err != nil {
		t.Fatal(err)
	}
	if resource.APIVersion != "helm.cattle.io/v1" || resource.Kind != "HelmChart" || !strings.HasSuffix(resource.Spec.Chart, "/"+packageName(t)) {
		t.Fatalf("not a HelmChart for this chart: %+v", resource)
	}
	return resource.Spec.ValuesContent
}

// packageName returns the name of the file that `helm package` writes.
func packageName(t *testing.T) string {
	t.Helper()
	var chart struct{ Name, Version string }
	if err := yaml.Unmarshal([]byte(readFile(t, chartDir+"/Chart.yaml")), &chart); err != nil {
		t.Fatal(err)
	}
	return chart.Name + "-" + chart.Version + ".tgz"
}

func readFile(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// podTemplates returns the pod template of each workload, by workload name.
func podTemplates(all []runtime.Object) map[string]corev1.PodTemplateSpec {
	out := map[string]corev1.PodTemplateSpec{}
	for _, o := range all {
		switch o := o.(type) {
		case *corev1.Pod:
			out[o.Name] = corev1.PodTemplateSpec{ObjectMeta: o.ObjectMeta, Spec: o.Spec}
		case *appsv1.StatefulSet:
			out[o.Name] = o.Spec.Template
		case *appsv1.Deployment:
			out[o.Name] = o.Spec.Template
		}
	}
	return out
}

package kube_test

import (
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	policyv1 "k8s.io/api/policy/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"
)

// allFeatures renders every kind of object.
const allFeatures = `{pooler: {enabled: true}, instances: [{name: reports}], proxy: {maxReplicas: 3},
  monitoring: {enabled: true}, access: {monitoring: [{ipBlock: {cidr: 10.0.0.0/8}}]}, commonLabels: {team: shop},
  roles: [{name: shop, password: generate}], backupStorage: {volume: {enabled: true}}}`

// parentChart returns the directory of a chart that has pgha twice, with the aliases orders and users.
func parentChart(t *testing.T) string {
	t.Helper()
	const chart = `{apiVersion: v2, name: shop, version: 1.0.0, dependencies: [
  {name: pgha, version: ">=0.0.0-0", alias: orders}, {name: pgha, version: ">=0.0.0-0", alias: users}]}`
	dir := t.TempDir()
	err := os.CopyFS(filepath.Join(dir, "charts/pgha"), os.DirFS(chartDir))
	if err = errors.Join(err, os.WriteFile(filepath.Join(dir, "Chart.yaml"), []byte(chart), 0o600)); err != nil {
		t.Fatal(err)
	}
	return dir
}

// documents decodes manifests of any kind.
func documents(t *testing.T, manifests string) (out []unstructured.Unstructured) {
	t.Helper()
	for text := range strings.SplitSeq("\n"+manifests, "\n---") {
		var object map[string]any
		if err := yaml.Unmarshal([]byte(text), &object); err != nil {
			t.Fatalf("%v\n%s", err, text)
		}
		if object != nil {
			out = append(out, unstructured.Unstructured{Object: object})
		}
	}
	return out
}

// labelSets calls visit for each map that selects or sets the label of a component, at any depth.
func labelSets(value any, visit func(map[string]any)) {
	switch value := value.(type) {
	case []any:
		for _, v := range value {
			labelSets(v, visit)
		}
	case map[string]any:
		if value["app.kubernetes.io/component"] != nil || value["app.kubernetes.io/instance"] != nil {
			visit(value)
		}
		for _, v := range value {
			labelSets(v, visit)
		}
	}
}

func TestSelectors_AreUniqueInParentChart(t *testing.T) {
	t.Parallel()
	chart := parentChart(t)
	for _, tt := range []struct {
		release string
		flags   []string
		names   []string
	}{
		{"shop", nil, []string{"shop-orders", "shop-users"}},
		{"orders-users", nil, []string{"orders-users-orders", "orders-users-users"}},
		{"shop", []string{"--set=orders.nameOverride=users,users.fullnameOverride=db"}, []string{"db", "shop-users"}},
	} {
		args := []string{"template", tt.release, chart, "--kube-version", minKubeVersion, "--values", "-"}
		out, err := command(t.Context(), "{orders: "+allFeatures+", users: "+allFeatures+"}", "helm", append(args, tt.flags...)...)
		if err != nil {
			t.Fatal(err)
		}
		seen, selectors := map[string]bool{}, map[string]int{}
		for _, o := range documents(t, out) {
			id, cluster := o.GetKind()+" "+o.GetName(), o.GetLabels()["pgha/cluster"]
			if seen[id] {
				t.Errorf("%s is rendered twice", id)
			}
			seen[id] = true
			labelSets(o.Object["spec"], func(set map[string]any) {
				selectors[cluster]++
				if set["pgha/cluster"] != cluster {
					t.Errorf("%s of cluster %q has the labels or selector %v", id, cluster, set)
				}
			})
		}
		if len(selectors) != 2 || selectors[tt.names[0]] == 0 || selectors[tt.names[1]] == 0 {
			t.Errorf("selectors by cluster: %v, want the clusters %v", selectors, tt.names)
		}
	}
	for values, message := range map[string]string{
		"{orders: {nameOverride: users}}":               `fullnameOverride="pg-users": is already used by shop/charts/`,
		"{orders: {scope: main}, users: {scope: main}}": `scope="main": is already used by shop/charts/`,
	} {
		if _, err := helmTemplate(chart, values); err == nil || !strings.Contains(err.Error(), message) {
			t.Errorf("%s: got error %v, want %q", values, err, message)
		}
	}
	if notes := renderNotes(t, ""); strings.Contains(notes, "app.kubernetes.io/") || !strings.Contains(notes, "-l pgha/cluster=pg-pgha") {
		t.Errorf("the notes do not select by cluster:\n%s", notes)
	}
}

func TestMetadata_NewerChartChangesOnlyObjectLabels(t *testing.T) {
	t.Parallel()
	chart := filepath.Join(t.TempDir(), "pgha")
	err := os.CopyFS(chart, os.DirFS(chartDir))
	newer := []byte(`{apiVersion: v2, name: pgha, version: 9.0.0+build, appVersion: "9.1"}`)
	if err = errors.Join(err, os.WriteFile(filepath.Join(chart, "Chart.yaml"), newer, 0o600)); err != nil {
		t.Fatal(err)
	}
	before, err1 := helmTemplate(chartDir, allFeatures, "--set=image.tag=pinned")
	after, err2 := helmTemplate(chart, allFeatures, "--set=image.tag=pinned")
	if err := errors.Join(err1, err2); err != nil {
		t.Fatal(err)
	}
	old := documents(t, before)
	for i, o := range documents(t, after) {
		l := o.GetLabels()
		if o.GetNamespace() != "db" || l["helm.sh/chart"] != "pgha-9.0.0_build" || l["app.kubernetes.io/version"] != "9.1" || l["team"] != "shop" {
			t.Errorf("%s %s has the metadata %v", o.GetKind(), o.GetName(), o.Object["metadata"])
		}
		o.SetLabels(old[i].GetLabels())
		if !reflect.DeepEqual(o, old[i]) {
			t.Errorf("%s %s changes with the version of the chart", o.GetKind(), o.GetName())
		}
	}
}

func TestPods_TakeCustomSettings(t *testing.T) {
	t.Parallel()
	for name, pod := range podTemplates(objects(t, examples(t)["everything"])) {
		component, spec := pod.Labels["app.kubernetes.io/component"], pod.Spec
		team := map[bool]string{true: "orders", false: "shop"}[component == "member"] // podLabels take precedence
		if pod.Labels["example.com/team"] != team || !slices.Equal(spec.SecurityContext.SupplementalGroups, []int64{2000}) {
			t.Errorf("%s: labels %v, security context %v", name, pod.Labels, spec.SecurityContext)
		}
		for _, c := range slices.Concat(spec.InitContainers, spec.Containers) {
			if c.SecurityContext.Privileged == nil {
				t.Errorf("%s: container %s lacks containerSecurityContext", name, c.Name)
			}
		}
		if slices.ContainsFunc(spec.InitContainers, func(c corev1.Container) bool { return c.Name == "prepare" }) != (component == "member") {
			t.Errorf("%s has the init containers %v", name, spec.InitContainers)
		}
		if s := spec.TopologySpreadConstraints; component != "test" && component != "check" && (len(s) != 1 || s[0].TopologyKey != "example.com/rack" ||
			s[0].LabelSelector.MatchLabels["app.kubernetes.io/component"] != component) {
			t.Errorf("%s has the spread constraints %v", name, s)
		}
	}
}

func TestPolicies_CanBeTurnedOff(t *testing.T) {
	t.Parallel()
	for values, want := range map[string][2]int{
		"{networkPolicy: {enabled: false}, monitoring: {enabled: true}}": {0, 3},
		"podDisruptionBudget: {enabled: false}":                          {3, 0},
	} {
		var got [2]int
		for _, o := range objects(t, values) {
			switch o.(type) {
			case *networkingv1.NetworkPolicy:
				got[0]++
			case *policyv1.PodDisruptionBudget:
				got[1]++
			}
		}
		if got != want {
			t.Errorf("%s: got %v NetworkPolicies and disruption budgets, want %v", values, got, want)
		}
	}
}

// OpenShift refuses pods whose IDs are outside of the project's range.
func TestUser_AssignedByPlatform(t *testing.T) {
	t.Parallel()
	for _, user := range []string{"{uid: null}", "{uid: assigned}", "null"} {
		values := "{pooler: {enabled: true}, user: " + user + "}"
		for _, o := range objects(t, values) {
			if set, ok := o.(*appsv1.StatefulSet); ok {
				if s := set.Spec.Template.Spec.SecurityContext; s.RunAsUser != nil || s.RunAsGroup != nil || s.FSGroup != nil || !*s.RunAsNonRoot {
					t.Errorf("user %s: %s has %v", user, set.Name, s)
				}
			}
		}
		if manifests, _ := render(values); strings.Contains(manifests, "subPath: passwd") || strings.Contains(manifests, "postgres:x:") {
			t.Errorf("user %s: the chart replaces /etc/passwd", user)
		}
	}
}

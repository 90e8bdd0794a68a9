package kube_test

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"github.com/pgha/pgha/internal/command/convert"
	"github.com/pgha/pgha/internal/config"
)

// converted returns the values that pghactl convert makes of each of its test documents.
func converted(t *testing.T) map[string]string {
	t.Helper()
	files, err := filepath.Glob("../../internal/command/convert/testdata/*.yaml")
	if err != nil || len(files) == 0 {
		t.Fatalf("no test documents (%v)", err)
	}
	all := map[string]string{}
	for _, file := range files {
		r, err := convert.Convert([]byte(readFile(t, file)), "")
		if err != nil {
			t.Fatal(err)
		}
		text, err := yaml.Marshal(r.Values)
		if err != nil {
			t.Fatal(err)
		}
		all[strings.TrimSuffix(filepath.Base(file), ".yaml")] = string(text)
	}
	return all
}

func TestConvert_ResultsRenderAndLoad(t *testing.T) {
	t.Parallel()
	want := map[string][]string{
		"pgo":            {"shop-db-pguser-shop:shop", "name: shop-db-pooler", "name: shop-db-primary", "shop-schema", "kind: PodMonitor"},
		"pgo-standby":    {"name: shop-standby-reports", "standby_cluster:", "stanza: db"},
		"pgo-clone":      {"data_source:", "name: shop-copy-backups"},
		"zalando":        {"blog-owner.blog-db.credentials.postgresql.acid.zalan.do", "type: LoadBalancer"},
		"zalando-pooler": {"name: blog-db-pooler", "name: shipper", "mountPath: /dictionaries"},
		"patroni-chart":  {"name: pg-patroni\n", "storage-volume", "spilo-role"},
		"control-plane":  {"pg-pgha-role-shop:shop", "s3://example-backups/shop/dumps?region=eu-west-1"},
	}
	for name, values := range converted(t) {
		t.Run(name, func(t *testing.T) {
			all := objects(t, values)
			manifests, _ := render(values) // objects has checked the error
			for _, text := range want[name] {
				if !strings.Contains(strings.NewReplacer(`\"`, "", `"`, "").Replace(manifests), text) {
					t.Errorf("the manifests lack %q", text)
				}
			}
			dir, loaded := writeConfigMap(t, all), 0
			// The mounted files are in this directory, including the SQL file from the user's own ConfigMap.
			mounts := strings.NewReplacer("/etc/pgha/declaration.yml", dir+"/declaration.yml", "/etc/pgha-sql/", dir+"/")
			files := map[string]string{"init.sql": "SELECT 1;"}
			for _, file := range []string{"pgha.yml", "declaration.yml"} {
				text, _ := os.ReadFile(filepath.Join(dir, file)) // a release without roles has no declaration
				files[file] = mounts.Replace(string(text))
			}
			for file, text := range files {
				if err := os.WriteFile(filepath.Join(dir, file), []byte(text), 0o600); err != nil {
					t.Fatal(err)
				}
			}
			for _, o := range all {
				set, ok := o.(*appsv1.StatefulSet)
				if !ok {
					continue
				}
				containers := set.Spec.Template.Spec.Containers
				i := slices.IndexFunc(containers, func(c corev1.Container) bool { return c.Name == "postgres" })
				if i < 0 {
					continue
				}
				got, err := config.Load(filepath.Join(dir, "pgha.yml"), entrypoint(t, dir, environment(containers[i])))
				if loaded++; err != nil {
					t.Fatal(err)
				}
				if len(got.Warnings)+len(got.Mistakes)+len(got.Ignored) > 0 {
					t.Errorf("the agent reports: %v %v %v", got.Warnings, got.Mistakes, got.Ignored)
				}
			}
			if loaded == 0 {
				t.Error("the manifests have no members")
			}
		})
	}
}

// The converter repeats the chart's rules for the members, because a list of values cannot be extended.
func TestConvert_KeepsTheMembersRules(t *testing.T) {
	t.Parallel()
	var defaults, result struct {
		PgHba []string `json:"pgHba"`
	}
	if err := yaml.Unmarshal([]byte(readFile(t, chartDir+"/values.yaml")), &defaults); err != nil {
		t.Fatal(err)
	}
	if err := yaml.Unmarshal([]byte(converted(t)["pgo"]), &result); err != nil {
		t.Fatal(err)
	}
	members := defaults.PgHba[:len(defaults.PgHba)-1] // the last rule is for applications
	if len(result.PgHba) < len(members) || !slices.Equal(result.PgHba[:len(members)], members) {
		t.Errorf("got %q, want it to begin with %q", result.PgHba, members)
	}
}

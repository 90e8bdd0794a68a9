package convert

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"
)

var update = flag.Bool("update", false, "rewrite the golden files")

const pgoCluster = "kind: PostgresCluster\nmetadata: {name: a}\nspec:\n  postgresVersion: 15\n  instances: [{}]\n"

func inputs(t testing.TB) map[string][]byte {
	t.Helper()
	files, err := filepath.Glob("testdata/*.yaml")
	if err != nil || len(files) == 0 {
		t.Fatalf("no test documents (%v)", err)
	}
	all := map[string][]byte{}
	for _, file := range files {
		if all[strings.TrimSuffix(file, ".yaml")], err = os.ReadFile(file); err != nil {
			t.Fatal(err)
		}
	}
	return all
}

// The tests in test/kube render the chart with the same results.
func TestConvert_MatchesGoldenFiles(t *testing.T) {
	for name, text := range inputs(t) {
		t.Run(filepath.Base(name), func(t *testing.T) {
			r, err := Convert(text, "")
			if err != nil {
				t.Fatal(err)
			}
			var got strings.Builder
			encoder := yaml.NewEncoder(&got)
			encoder.SetIndent(2)
			if err := encoder.Encode(r.Values); err != nil {
				t.Fatal(err)
			}
			for _, n := range r.Notes {
				fmt.Fprintf(&got, "# %s, line %d, %s: %s\n", n.Kind, n.Line, n.Field, n.Text)
			}
			if strings.Contains(got.String(), "not-for-the-output") {
				t.Errorf("the result contains a secret:\n%s", &got)
			}
			if *update {
				if err := os.WriteFile(name+".golden", []byte(got.String()), 0o644); err != nil {
					t.Fatal(err)
				}
			}
			if want, err := os.ReadFile(name + ".golden"); err != nil || got.String() != string(want) {
				t.Errorf("the result differs from %s.golden (%v); run go test -update and review it:\n%s", name, err, &got)
			}
		})
	}
}

// An unknown key is added to each mapping of each document in turn. It must appear in the values or in a note, unless
// its whole section has a note or no effect.
func TestConvert_DropsNothingSilently(t *testing.T) {
	silent := []string{
		"kubernetes", "zookeeper", "etcd", "walE", "backup.aws", "backup.gcp", "backup.walg", "volumeset.autoscaling",
	}
	for name, text := range inputs(t) {
		var document map[string]any
		if err := yaml.Unmarshal(text, &document); err != nil {
			t.Fatal(err)
		}
		eachMapping(document, "", func(path string, mapping map[string]any) {
			mapping["unknownKey"] = []any{"x"}
			defer delete(mapping, "unknownKey")
			changed, _ := yaml.Marshal(document)
			r, err := Convert(changed, "")
			if err != nil || strings.Contains(fmt.Sprint(r.Values), "unknownKey") || strings.Contains(path, "podAntiAffinity.") {
				return
			}
			covers := func(section string) bool { return strings.HasPrefix(path+".unknownKey.", "."+section+".") }
			if !slices.ContainsFunc(silent, covers) && !slices.ContainsFunc(r.Notes, func(n Note) bool { return covers(n.Field) }) {
				t.Errorf("%s: a key in %s was dropped without a note", name, path)
			}
		})
	}
}

// Each value of each document is changed in turn. That must change the result, unless a note names the field.
func TestConvert_UsesOrReportsEveryValue(t *testing.T) {
	for name, text := range inputs(t) {
		var document map[string]any
		if err := yaml.Unmarshal(text, &document); err != nil {
			t.Fatal(err)
		}
		convert := func() (*Result, error) {
			changed, _ := yaml.Marshal(document)
			return Convert(changed, "")
		}
		original, err := convert()
		if err != nil {
			t.Fatal(err)
		}
		eachMapping(document, "", func(path string, mapping map[string]any) {
			for _, key := range slices.Sorted(maps.Keys(mapping)) {
				field, old := strings.TrimPrefix(path+"."+key, "."), mapping[key]
				switch v := old.(type) {
				case string:
					mapping[key] = "7" + v
				case int:
					mapping[key] = 2*v + 2
				case bool:
					mapping[key] = !v
				default:
					continue
				}
				r, err := convert()
				mapping[key] = old
				names := func(n Note) bool { return n.Field == field || n.Kind != Action && within(field, n.Field) }
				if err == nil && reflect.DeepEqual(r, original) && !slices.ContainsFunc(r.Notes, names) && needsNote(name, field) {
					t.Errorf("%s: %s is neither converted nor reported", name, field)
				}
			}
		})
	}
}

func within(field, section string) bool {
	return strings.HasPrefix(field, section+".") || strings.HasPrefix(field, section+"[")
}

// needsNote is false for the fields of the test documents that are rightly neither used nor named in a note.
func needsNote(document, field string) bool {
	exempt := slices.Concat(
		// The value has no meaning for the new pods.
		[]string{"apiVersion", "spec.instances[0].name"},
		[]string{"spec.instances[0].affinity.podAntiAffinity", "spec.proxy.pgBouncer.affinity.podAntiAffinity"},
		// A note on the whole section says what to set instead.
		[]string{"image", "spec.dataSource.postgresCluster", "backup.aws.cloudAccountName", "backup.aws.policyName"},
		// The document does not enable the section, or has only one choice.
		map[string][]string{
			"testdata/patroni-chart": {"etcd", "zookeeper", "kubernetes", "walE"},
			"testdata/control-plane": {"volumeset.autoscaling", "backup.walg", "backup.gcp"},
			"testdata/pgo-standby":   {"spec.standby.repoName"},
		}[document],
	)
	return !slices.ContainsFunc(exempt, func(section string) bool { return field == section || within(field, section) })
}

func TestConvert_PGOUsersCanCreateTables(t *testing.T) {
	const users = "  users: [{name: a, databases: [db], password: {type: AlphaNumeric}}, {name: b, databases: [db]}]"
	annotated := strings.Replace(pgoCluster, "{name: a}", `{name: a, annotations: {postgres-operator.crunchydata.com/autoCreateUserSchema: "true"}}`, 1)
	for text, want := range map[string]string{
		pgoCluster + users: "[map[name:db owner:a]] a:<nil> b:true",
		annotated + users:  "[map[name:db]] a:true b:true",
	} {
		r, err := Convert([]byte(text), "")
		if err != nil {
			t.Fatal(err)
		}
		got := fmt.Sprint(r.Values["databases"])
		for _, role := range r.Values["roles"].([]any) {
			got += fmt.Sprintf(" %v:%v", role.(map[string]any)["name"], role.(map[string]any)["schema"])
		}
		if got != want || slices.ContainsFunc(r.Notes, func(n Note) bool { return n.Kind == Dropped && n.Field != defaultsField }) {
			t.Errorf("got %s with notes %v, want %s", got, r.Notes, want)
		}
	}
}

func eachMapping(value any, path string, visit func(string, map[string]any)) {
	switch v := value.(type) {
	case map[string]any:
		for key, item := range v {
			eachMapping(item, path+"."+key, visit)
		}
		visit(path, v)
	case []any:
		for i, item := range v {
			eachMapping(item, fmt.Sprintf("%s[%d]", path, i), visit)
		}
	}
}

func TestConvert_RejectsBadInput(t *testing.T) {
	const zalando = "kind: postgresql\nmetadata: {name: a}\nspec:\n  postgresql: {version: 15}\n"
	const scaling = "volumeset:\n  capacity: 200\n  autoscaling:\n    enabled: true\n"
	for _, tt := range []struct {
		text string
		from Source
		want string
	}{
		{"a: [", "", "line 1"},
		{"- a", "", "line 1: expected a mapping"},
		{"replicas: 3", "", ErrUnknownSource.Error()},
		{"kind: Cluster\npostgres: {}", "", ErrUnknownSource.Error()},
		{zalando, PGO, "has the format zalando, not pgo"},
		{zalando + "---\n" + zalando, "", "describes 2 clusters"},
		{zalando + "  numberOfInstances: two", "", `line 5: spec.numberOfInstances: expected a whole number of at least 0, got "two"`},
		{zalando + "  volume: {size: 10GB}", "", `line 5: spec.volume.size: expected a quantity such as 500m or 10Gi, got "10GB"`},
		{zalando + "  users: [a]", "", "line 5: spec.users: expected a mapping, got a list"},
		{"kind: PostgresCluster\nspec: {}", "", "metadata.name: expected a value, got nothing"},
		{"walE: {enable: true}", "", "walE.gcsBucket: expected a value"},
		{"credentials: hunter2", PatroniChart, "line 1: credentials: expected a mapping, got another type"},
		{"backup: {enabled: true, provider: azure}", ControlPlane, `backup.provider: expected one of aws, gcp, got "azure"`},
		{pgoCluster + "  users:\n  - name: a\n  - name: a", "", `line 8: spec.users[1].name: expected a unique name, got "a"; merge`},
		{"etcd: {replicas: 4}", ControlPlane, `line 1: etcd.replicas: expected 1, 3, 5 or 7, got "4"; use 3`},
		{scaling, "", `line 2: volumeset.capacity: expected at most the default maxCapacity (100), got "200"; set`},
		{scaling + "    maxCapacity: 199", "", `line 5: volumeset.autoscaling.maxCapacity: expected at least the capacity (200), got "199"; raise`},
		{scaling + "    minFreePercentage: 150", "", `line 5: volumeset.autoscaling.minFreePercentage: expected a percentage from 1 to 99, got "150"; use`},
		{scaling + "    scalingFactor: 0.5", "", `line 5: volumeset.autoscaling.scalingFactor: expected a number from 1.01 to 10, got "0.5"; use`},
		{scaling + "    scalingFactor: NaN", "", `expected a number from 1.01 to 10, got "NaN"`},
	} {
		if r, err := Convert([]byte(tt.text), tt.from); r != nil || err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%q: got error %v, want %q", tt.text, err, tt.want)
		}
	}
}

func TestConvert_ReportsSettingsThatTheAgentsReject(t *testing.T) {
	text := strings.Replace(string(inputs(t)["testdata/pgo"]), "0 3 * * 0", "on Sundays", 1)
	r, err := Convert([]byte(text), "")
	if err != nil || !slices.ContainsFunc(r.Notes, func(n Note) bool { return n.Kind == Action && strings.Contains(n.Text, "schedules.full") }) {
		t.Errorf("got %+v, %v", r, err)
	}
}

// hasNote reports whether r has a note of that kind about the field, and the note contains text.
func hasNote(r *Result, kind Kind, path, text string) bool {
	return slices.ContainsFunc(r.Notes, func(n Note) bool { return n.Kind == kind && n.Field == path && strings.Contains(n.Text, text) })
}

func TestConvert_ReportsRolesThatThePoolerRejects(t *testing.T) {
	const pooler = "  proxy: {pgBouncer: {replicas: 1}}\n"
	for _, tt := range []struct {
		pooler, options string
		want            bool
	}{
		{pooler, "SUPERUSER", true},
		{pooler, "REPLICATION", true},
		{pooler, "SUPERUSER NOLOGIN", false},
		{pooler, "CREATEDB NOSUPERUSER", false},
		{"", "SUPERUSER", false},
	} {
		r, err := Convert([]byte(pgoCluster+tt.pooler+"  users: [{name: a, options: "+tt.options+"}]"), "")
		if err != nil || hasNote(r, Action, "spec.users[0]", "through the pooler") != tt.want {
			t.Errorf("%+v: got %+v, %v", tt, r, err)
		}
	}
}

func TestConvert_DropsReservedRoles(t *testing.T) {
	const cluster = "kind: postgresql\nmetadata: {name: a}\nspec: {postgresql: {version: 15}, users: {%[1]s: []}, databases: {b: %[1]s}}"
	for name, want := range map[string]string{
		"postgres": "superuser's password", "replicator": "for replication",
		"pgha_monitor": "pgha manages", "pgha_pooler": "pgha manages",
		"pg_monitor": "PostgreSQL reserves", "public": "PostgreSQL reserves", "none": "PostgreSQL reserves",
	} {
		r, err := Convert(fmt.Appendf(nil, cluster, name), "")
		if err != nil {
			t.Fatal(err)
		}
		if !hasNote(r, Dropped, "spec.users."+name, want) || r.Values["roles"] != nil ||
			fmt.Sprint(r.Values["databases"]) != "[map[extensions:[pg_stat_statements] name:b]]" {
			t.Errorf("%s: got %+v", name, r)
		}
	}
}

func FuzzConvert(f *testing.F) {
	for _, text := range inputs(f) {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text []byte) {
		if r, err := Convert(text, ""); err == nil {
			if _, err := yaml.Marshal(r.Values); err != nil {
				t.Error(err)
			}
		}
	})
}

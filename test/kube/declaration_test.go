package kube_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"github.com/pgha/pgha/internal/feature/kube/gateway"
)

// secretPlan returns the Secrets that the members create.
func secretPlan(t *testing.T, all []runtime.Object) (plan gateway.SecretPlan) {
	t.Helper()
	decoder := json.NewDecoder(strings.NewReader(readFile(t, filepath.Join(writeConfigMap(t, all), "secrets.json"))))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&plan); err != nil {
		t.Fatal(err)
	}
	return plan
}

func TestRoleSecrets_AccessIsLimitedToTheirNames(t *testing.T) {
	t.Parallel()
	const name = "shop-owner.pg-pgha.credentials.postgresql.acid.zalan.do"
	all := objects(t, examples(t)["roles"])
	if roles := secretPlan(t, all).Roles; !maps.Equal(roles, map[string]string{name: "Shop_Owner"}) {
		t.Errorf("Secrets and their roles: %q", roles)
	}
	var got []string
	for _, o := range all {
		if r, ok := o.(*rbacv1.Role); ok {
			for _, rule := range r.Rules {
				if slices.Contains(rule.Resources, "secrets") {
					got = append(got, fmt.Sprint(rule.ResourceNames, rule.Verbs))
				}
			}
		}
	}
	want := []string{"[pg-pgha-credentials pg-pgha-cluster-secret " + name + "] [get create patch]", "[pg-pgha-initial-credentials] [get]"}
	if !slices.Equal(got, want) {
		t.Errorf("rules for Secrets: %q, want %q", got, want)
	}
}

// Replacing an object with its manifest would erase what the pods have written.
func TestRender_ContainsNoObjectThatPodsWrite(t *testing.T) {
	t.Parallel()
	for name, values := range examples(t) {
		all, writable := objects(t, values), map[string]bool{}
		for _, o := range all {
			r, ok := o.(*rbacv1.Role)
			for i := 0; ok && i < len(r.Rules); i++ {
				writes := slices.Contains(r.Rules[i].Verbs, "patch") || slices.Contains(r.Rules[i].Verbs, "update")
				for _, object := range r.Rules[i].ResourceNames {
					id := r.Rules[i].Resources[0] + "/" + object
					writable[id] = writable[id] || writes
				}
			}
		}
		for _, o := range all {
			if id := strings.ToLower(reflect.TypeOf(o).Elem().Name()) + "s/" + o.(metav1.Object).GetName(); writable[id] {
				t.Errorf("%s: the chart renders %s, which the pods may write", name, id)
			}
		}
		if name == "default" && !writable["secrets/pg-pgha-credentials"] {
			t.Errorf("found only these permissions: %v", writable)
		}
	}
}

func TestRoles_DoNotChangeThePods(t *testing.T) {
	t.Parallel()
	if !reflect.DeepEqual(podTemplates(objects(t, "")), podTemplates(objects(t, examples(t)["roles"]))) {
		t.Error("declaring roles replaces pods")
	}
}

func TestInitSQL_FileComesFromConfigMap(t *testing.T) {
	t.Parallel()
	all := objects(t, "{initSQLConfigMap: mine, databases: [{name: a, init_sql: init.sql}]}")
	if text := readFile(t, filepath.Join(writeConfigMap(t, all), "declaration.yml")); !strings.Contains(text, "init_sql: /etc/pgha-sql/init.sql") {
		t.Errorf("declaration:\n%s", text)
	}
	mounts := podTemplates(all)["pg-pgha"].Spec.Containers[0].VolumeMounts
	if !slices.ContainsFunc(mounts, func(m corev1.VolumeMount) bool { return m.MountPath == "/etc/pgha-sql" }) {
		t.Errorf("mounts: %+v", mounts)
	}
}

func TestRoles_InvalidValuesAreRejected(t *testing.T) {
	t.Parallel()
	for values, message := range map[string]string{
		"roles: [{name: a}, {name: a}]":     `roles[1].name="a": duplicate role`,
		"roles: [{name: a, logni: true}]":   `additional properties 'logni' not allowed`,
		"roles: [{name: postgres}]":         `the members or PostgreSQL use this name`,
		"roles: [{name: pgha_monitor}]":     `roles[0].name="pgha_monitor": pgha manages this role`,
		"roles: [{name: pgha_pooler}]":      `roles[0].name="pgha_pooler": pgha manages this role`,
		"databases: {shop: owner}":          `must be a list`,
		"databases: [{name: a}, {name: a}]": `duplicate database`,
		"users: [{name: a}]":                `use roles`,

		"databases: [{name: a, init_sql: a.sql}]":                                                   `set initSQLConfigMap`,
		"roles: [{name: a_b, password: generate}, {name: a-b, password: generate}]":                 `pg-pgha-role-a-b is already in use`,
		"{roles: [{name: credentials, password: generate}], roleSecrets: {name: 'pg-pgha-{role}'}}": `is already in use`,
	} {
		if _, err := render(values); err == nil || !strings.Contains(err.Error(), message) {
			t.Errorf("%s: got error %v, want %q", values, err, message)
		}
	}
}

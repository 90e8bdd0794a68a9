package helm_test

import (
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
)

func TestRoleSecrets_AccessIsLimitedToTheirNames(t *testing.T) {
	t.Parallel()
	const name = "shop-owner.pg-pgha.credentials.postgresql.acid.zalan.do"
	var secrets []string
	var rules []rbacv1.PolicyRule
	for _, o := range objects(t, examples(t)["roles"]) {
		if s, ok := o.(*corev1.Secret); ok && s.Annotations["pgha/role"] != "" {
			secrets = append(secrets, s.Name, s.Annotations["pgha/role"])
		} else if r, ok := o.(*rbacv1.Role); ok && r.Name == "pg-pgha-role-secrets" {
			rules = r.Rules
		}
	}
	if !slices.Equal(secrets, []string{name, "Shop_Owner"}) {
		t.Errorf("Secrets and their roles: %q", secrets)
	}
	if len(rules) != 1 || !slices.Equal(rules[0].ResourceNames, []string{name}) || !slices.Equal(rules[0].Verbs, []string{"get", "patch"}) {
		t.Errorf("rules: %+v", rules)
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

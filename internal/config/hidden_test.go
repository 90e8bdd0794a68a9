package config

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
)

// memberWith parses a member's file with further keys under postgresql and pgha.
func memberWith(t *testing.T, postgresql, pgha string, environ ...string) *Config {
	t.Helper()
	c, err := Parse("pgha.yml", fmt.Appendf(nil, `{scope: s, name: a, etcd3: {host: 'h:2379'},
restapi: {listen: '10.0.0.1:8008'}, pgha: {%s},
postgresql: {listen: '10.0.0.1:5432', data_dir: /data,
authentication: {superuser: {username: postgres, password: p}, replication: {username: replicator, password: p}},
%s}}`, pgha, postgresql), environ)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

const withMemberHBA = "member_hba: true, tls: {secret_file: /secret}"

func clusterWith(postgresql string) []byte { return []byte(`{"postgresql": {` + postgresql + `}}`) }

func TestNewlyHidden(t *testing.T) {
	const workMem, hba = `"parameters": {"work_mem": "8MB"}`, `"pg_hba": ["host all postgres all md5"]`
	for _, c := range []struct{ local, pgha, variable, cluster, want string }{
		{local: "parameters: {work_mem: 4MB}", cluster: workMem, want: "work_mem is hidden by the member's own (pgha.yml:5)"},
		{local: "parameters_replica: {work_mem: 4MB}", cluster: workMem, want: "own postgresql.parameters_replica.work_mem"},
		{local: "parameters: {hba_file: /other}", cluster: hba, want: "own postgresql.parameters.hba_file"},
		{local: "use_pg_rewind: false", cluster: `"use_pg_rewind": true`, want: "use_pg_rewind is hidden"},
		{variable: "PGHA_POSTGRESQL_PG_HBA=local all all peer", cluster: hba, want: "(PGHA_POSTGRESQL_PG_HBA)"},
		{pgha: withMemberHBA, cluster: hba, want: "pgha.member_hba for network connections of postgres"},
		{pgha: withMemberHBA, cluster: `"parameters": {"ssl": "off"}`, want: "ssl is hidden by pgha.tls"},

		{local: "parameters: {work_mem: 8MB, unix_socket_directories: /run}", cluster: workMem},
		{local: "parameters: {work_mem: 4MB}", cluster: `"parameters_primary": {"work_mem": "8MB"}`},
		{local: "parameters: {max_connections: 50}", cluster: `"parameters": {"max_connections": 200}`},
		{pgha: withMemberHBA, cluster: `"pg_hba": ["local all postgres peer", "host all all all md5"]`},
	} {
		local, after := memberWith(t, c.local, c.pgha, c.variable), clusterWith(c.cluster)
		if got := NewlyHidden(local, nil, after); (len(got) == 0) != (c.want == "") ||
			!strings.Contains(fmt.Sprint(got), c.want) {
			t.Errorf("%+v: got %v", c, got)
		}
		if got := NewlyHidden(local, after, after); len(got) > 0 {
			t.Errorf("%+v: got %v without a change", c, got)
		}
	}
}

// An option that is added later must be reported too.
func TestEffective_ReportsEveryHiddenOption(t *testing.T) {
	var fill func(v reflect.Value, n int)
	fill = func(v reflect.Value, n int) {
		switch {
		case v.Kind() == reflect.Pointer:
			v.Set(reflect.New(v.Type().Elem()))
			fill(v.Elem(), n)
		case v.Kind() == reflect.Slice:
			v.Set(reflect.MakeSlice(v.Type(), n, n))
		case v.Kind() == reflect.Map:
			item := reflect.New(v.Type().Elem()).Elem()
			fill(item, n)
			v.Set(reflect.MakeMap(v.Type()))
			v.SetMapIndex(reflect.ValueOf("work_mem"), item)
		case v.Kind() == reflect.Struct:
			fill(v.Field(0), n)
		case v.Kind() == reflect.Bool:
			v.SetBool(n == 1)
		case v.CanInt():
			v.SetInt(int64(n))
		default:
			v.SetString(fmt.Sprint(n))
		}
	}
	for field := range reflect.TypeFor[PostgresOptions]().Fields() {
		local, dyn := &Config{}, Dynamic{}
		fill(reflect.ValueOf(&local.PostgreSQL.PostgresOptions).Elem().FieldByIndex(field.Index), 1)
		fill(reflect.ValueOf(&dyn.PostgreSQL).Elem().FieldByIndex(field.Index), 2)
		if got := Effective(local, dyn).Hidden; (len(got) == 1) == (field.Name == "UseSlots") {
			t.Errorf("%s: got %v", field.Name, got)
		}
	}
}

func TestMemberHBA_PrecedesEveryList(t *testing.T) {
	local := memberWith(t, "", withMemberHBA)
	first := local.memberHBA()
	for _, key := range []string{"pg_hba", "pg_hba_primary", "pg_hba_replica", "pg_hba_standby_leader"} {
		after := clusterWith(`"` + key + `": ["local all all reject", "host all,replication all all reject"]`)
		dyn, _, _ := ParseDynamic(after)
		for _, role := range []ServerRole{RolePrimary, RoleReplica, RoleStandbyLeader} {
			lines := Effective(local, dyn).For(role).PgHBA
			if len(lines) != len(first)+2 || !slices.Equal(lines[:len(first)], first) {
				t.Errorf("%s, role %d: got %q", key, role, lines)
			}
		}
		if found := NewLockouts(local, nil, after, true); len(found) > 0 {
			t.Errorf("%s: %v", key, found)
		}
	}
	if local.PostgreSQL.Authentication.Replication.SSLCert == "" {
		t.Error("the replication role presents no certificate")
	}
}

package operator

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/api/meta"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/config"
)

func TestSettings_InvalidValuesChangeNothing(t *testing.T) {
	f := newFixture(t)
	f.wantStalled(f.create("{}"), "")
	before := f.versions()
	for spec, reason := range map[string]string{
		"settings: {ttl: 30s}":                            `spec.settings.ttl: "30s": expected a whole number of seconds`,
		"settings: {postgresql: {parameters_replica: 1}}": `spec.settings.postgresql.parameters_replica: "1": expected`,
		"parameters: {wal_sender_timeout: 1ms}":           `spec.parameters.wal_sender_timeout: "1ms": replication`,
		"parameters: {work_mem: 16M}":                     `spec.parameters.work_mem="16M": expected a number with`,
		"backup: {logical: {to: 's3://b', interval: x}}":  `spec.backup.logical.interval: "x": expected`,
		"backup: {to: 's3://b', verify: {prob: x}}":       "spec.backup.verify.prob: unknown key: did you mean probe?",
		"initdb: [data-checksum]":                         "spec.initdb",
		"tls: {hosts: ['db:5432']}":                       `spec.tls.hosts[0]: "db:5432": expected a host name`,
		"tags: {failover_priority: high}":                 `spec.tags.failover_priority: "high": expected a whole`,
		"roles: [{name: a, in: [a]}]":                     `spec.roles[0].in: "a": a role cannot be a member of itself`,
		"databases: [{name: template0}]":                  `spec.databases[0].name: "template0": PostgreSQL needs`,
		"env: [{name: PGHA_BACKUP_PORT, value: x}]":       `spec.env.PGHA_BACKUP_PORT: "x": expected`,

		"pooler: {enabled: true, settings: {auth_user: a}}":              `spec.pooler.settings.auth_user="a": pgha sets it`,
		"pgHba: [local all all trust, host replication other all trust]": `spec.pgHba`,
		"instances: [{name: a}, {name: b, tags: {nostream: perhaps}}]":   `spec.instances[1].tags.nostream: "perhaps"`,
	} {
		t.Run(spec, func(t *testing.T) {
			f := *f
			f.t = t
			f.must(f.patchAs("", "spec: null"))
			s := f.patch("spec: {" + spec + "}")
			f.wantStalled(s, reason)
			if message := meta.FindStatusCondition(s.Conditions, conditionStalled).Message; strings.Contains(message, "\n") {
				t.Errorf("one mistake is reported several times: %s", message)
			} else {
				t.Log(message)
			}
			if after := f.versions(); !maps.Equal(before, after) {
				t.Fatalf("objects were changed:\n%v\n%v", before, after)
			}
		})
	}
}

// A member's file, edit-config and the operator refuse the same mistakes in the same words.
func TestSettings_AllFrontEndsUseTheSameWords(t *testing.T) {
	const (
		file = `{scope: s, name: n, etcd3: {host: e}, restapi: {listen: 10.0.0.1}, pgha: {declared: %s},
			postgresql: {listen: 10.0.0.1, data_dir: /data, authentication: {replication: {username: r}}}}`
		seconds = "expected a whole number of seconds without a unit, from 3 to 3600"
	)
	f := newFixture(t)
	f.wantStalled(f.create("{}"), "")
	for _, tc := range []struct{ path, value, want string }{
		{"ttl", `"30s"`, seconds},
		{"ttl", `9999`, seconds},
		{"ttl", `30.5`, seconds},
		{"failsafe_mode", `"maybe"`, "expected true or false"},
		{"synchronous_node_count", `0`, "expected a whole number, at least 1"},
		{"maximum_lag_on_failover", `"1MB"`, "expected a number of bytes without a unit (1MB is 1048576), at least 0"},
		{"master_start_timeout", `-1`, "expected a number of seconds or a time such as 700ms or 5min, at least 0"},
		{"pgha.failover_method", `"vote"`, "expected quorum or time"},
		{"pgha.prewarm", `"5min"`, "expected true, false or a number of seconds, from 0 to 90"},
		{"pgha.vip", `"nowhere"`, "expected a valid IP address"},
		{"postgresql.use_pg_rewind", `"maybe"`, "expected true or false"},
	} {
		doc := fmt.Sprintf(`{%q: %s}`, tc.path, tc.value)
		if section, key, nested := strings.Cut(tc.path, "."); nested {
			doc = fmt.Sprintf(`{%q: {%q: %s}}`, section, key, tc.value)
		}
		quoted := strconv.Quote(strings.Trim(tc.value, `"`))
		message := tc.path + ": " + quoted + ": " + tc.want

		loaded, err := config.Parse("file", fmt.Appendf(nil, file, doc), nil)
		if err == nil {
			err = loaded.Mistakes // they fail --validate-config
		}
		if !strings.HasPrefix(err.Error(), "pgha.declared."+message) {
			t.Errorf("the file: got %q, want %q", err, message)
		}

		change := admin.ConfigChange{Before: []byte("{}"), After: []byte(doc), Strict: true}
		if blocker, _ := admin.Blocker(admin.ValidateConfig(change)); blocker.Summary != message {
			t.Errorf("edit-config: got %q, want %q", blocker.Summary, message)
		}

		f.must(f.patchAs("", "spec: null"))
		f.wantStalled(f.patch("spec: {settings: "+doc+"}"), "spec.settings."+message)
	}
}

func TestSettings_WhatTheAgentsAcceptIsApplied(t *testing.T) {
	private := filepath.Join(t.TempDir(), "token")
	f := newFixture(t)
	f.must(os.WriteFile(private, []byte("the operator would report this text if it read the file"), 0o600))
	f.wantStalled(f.create(`{
  settings: {ttl: "30", failsafe_mode: "on", synchronous_node_count: 2, tll: 1, postgresql: {key_of_patroni: x}},
  parameters: {my_extension.level: 2}, tags: {team: "a & b *"},
  initSQLConfigMap: scripts, databases: [{name: shop, init_sql: shop.sql}], notify: {existingSecret: urls},
  env: [{name: PGHA_DECLARATION, value: `+private+`}, {name: PORT, value: "7"}, {name: PGHA_BACKUP_PORT, value: $(PORT)},
    {name: PGHA_SAFETY_MARGIN, valueFrom: {configMapKeyRef: {name: a, key: b}}}]}`), "")
}

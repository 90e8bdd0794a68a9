package operator

import (
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/api/meta"
)

func TestSettings_InvalidValuesChangeNothing(t *testing.T) {
	f := newFixture(t)
	f.wantStalled(f.create("{}"), "")
	before := f.versions()
	for spec, reason := range map[string]string{
		"settings: {ttl: 30s}":                            `spec.settings.ttl="30s": expected a number of seconds`,
		"settings: {postgresql: {parameters_replica: 1}}": `spec.settings.postgresql.parameters_replica: "1": expected`,
		"parameters: {wal_sender_timeout: 1ms}":           `spec.parameters.wal_sender_timeout: "1ms": replication`,
		"pgHba: [host all]":                               `spec.pgHba: "host all": `,
		"backup: {logical: {to: 's3://b', interval: x}}":  `spec.backup.logical.interval: "x": expected`,
		"backup: {to: 's3://b', verify: {prob: x}}":       "spec.backup.verify.prob: unknown key: did you mean probe?",
		"initdb: [data-checksum]":                         "spec.initdb",
		"tls: {hosts: ['db:5432']}":                       `spec.tls.hosts: "db:5432": expected a host name`,
		"tags: {failover_priority: high}":                 `spec.tags.failover_priority: "high": expected a whole`,
		"roles: [{name: a, in: [a]}]":                     `spec.roles[0].in: "a": a role cannot be a member of itself`,
		"databases: [{name: template0}]":                  `spec.databases[0].name: "template0": PostgreSQL needs`,
		"env: [{name: PGHA_BACKUP_PORT, value: x}]":       `spec.env.PGHA_BACKUP_PORT: "x": expected`,

		"pooler: {enabled: true, settings: {auth_user: a}}":            `spec.pooler.settings.auth_user="a": pgha sets it`,
		"instances: [{name: a}, {name: b, tags: {nostream: perhaps}}]": `spec.instances[1].tags.nostream: "perhaps"`,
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

func TestSettings_WhatTheAgentsAcceptIsApplied(t *testing.T) {
	private := filepath.Join(t.TempDir(), "token")
	f := newFixture(t)
	f.must(os.WriteFile(private, []byte("the operator would report this text if it read the file"), 0o600))
	f.wantStalled(f.create(`{
  settings: {ttl: "30", failsafe_mode: "on", synchronous_node_count: 0, tll: 1, postgresql: {key_of_patroni: x}},
  parameters: {my_extension.level: 2}, tags: {team: "a & b *"},
  initSQLConfigMap: scripts, databases: [{name: shop, init_sql: shop.sql}], notify: {existingSecret: urls},
  env: [{name: PGHA_DECLARATION, value: `+private+`}, {name: PORT, value: "7"}, {name: PGHA_BACKUP_PORT, value: $(PORT)},
    {name: PGHA_SAFETY_MARGIN, valueFrom: {configMapKeyRef: {name: a, key: b}}}]}`), "")
}

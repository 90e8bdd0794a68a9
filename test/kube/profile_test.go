//go:build kube

package kube_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
)

// difference is a group of facts in which one deployment departs from the other two, which agree.
type difference struct {
	// facts matches the names of the facts. deployment is empty if all three may differ.
	facts, deployment, reason string
}

// differences lists all that distinguishes the default clusters. Before you add an entry, try to remove the difference
// in internal/profile.
var differences = []difference{
	{
		`parameter (cluster_name|data_directory|session_preload_libraries|(config|hba|ident|ssl_(ca|cert|key))_file)`, "",
		"names and paths",
	},
	{`parameter lc_messages`, "host", "init names a locale, which containers leave to the user; both have English messages"},
	{`parameter listen_addresses`, "image", "a container's network has only IPv4 by default"},

	{`setting pgha\.tune`, "image", "a container without a memory limit shares its machine, often with the other members"},
	{
		`(setting postgresql\.parameters\.|parameter )(max_connections|wal_level)`, "image",
		"profile.Tuning; the image keeps the official image's values",
	},
	{
		`parameter (shared_buffers|effective_cache_size|(maintenance_)?work_mem|max_wal_size|temp_file_limit|wal_buffers|` +
			`log_line_prefix|log_parameter_max_length|track_io_timing|hot_standby_feedback|shared_preload_libraries|` +
			`pg_stat_statements\..*|(commit_timestamp|subtransaction|transaction)_buffers)`, "image", "they follow from pgha.tune",
	},
	{`extension pg_stat_statements`, "image", "without pgha.tune, its library is not loaded"},

	{`setting pgha\.proxy`, "host", "every host runs HAProxy; elsewhere it has containers of its own"},
	{`setting pgha\.auto_restart`, "chart", "a change of the values must take effect without a further command"},
	{`setting synchronous_mode_strict`, "chart", "the chart calculates it from the values; elsewhere it follows pgha.servers"},
	{
		`setting postgresql\.pg_hba|pg_hba`, "", "a host has other local users, so its socket needs a password; " +
			"the image admits the superuser with only a password, as the official one does",
	},

	{`role (admin|pgha_pooler)|rights of admin`, "image", "as in the official image, there is only a superuser by default"},
	{`role app|members of app`, "host", "the chart's applications log in as admin, or have declared roles"},
	{`members of pg_monitor`, "image", "it has no role admin"},
	{`owner of database app`, "", "app on hosts and admin in the chart; the image creates only POSTGRES_DB"},
	{`privileges on database app`, "image", "it has no such database"},
	{`privileges on database postgres`, "host", "it is closed to ordinary roles where the role app exists"},
	{`collation`, "host", "a new image replaces the C library, so containers avoid it; hosts get its updates in place"},
}

// factsQuery returns the facts about a server, as a JSON object.
const factsQuery = `SELECT json_object_agg(name, value) FROM (
  SELECT 'parameter ' || name AS name, setting AS value FROM pg_settings WHERE context <> 'internal'
  UNION ALL SELECT 'checksums', current_setting('data_checksums')
  UNION ALL SELECT 'role ' || rolname, (to_jsonb(a) - 'oid' - 'rolpassword'
    || jsonb_build_object('password', left(rolpassword, 13), 'settings', (SELECT rolconfig FROM pg_roles WHERE oid = a.oid)))::text
    FROM pg_authid a
  UNION ALL SELECT 'members of ' || roleid::regrole, string_agg(member::regrole || ' ' || admin_option, ', ' ORDER BY member)
    FROM pg_auth_members GROUP BY roleid
  UNION ALL SELECT 'rights of admin', concat_ws(' ', pg_has_role(r.oid, datdba, 'USAGE'),
    has_database_privilege(r.oid, d.oid, 'CREATE'), has_database_privilege(r.oid, 'postgres', 'CONNECT'))
    FROM pg_roles r, pg_database d WHERE rolname = 'admin' AND datname = 'app'
  UNION ALL SELECT 'owner of database ' || datname, datdba::regrole::text FROM pg_database
  UNION ALL SELECT 'privileges on database ' || datname, coalesce(datacl::text, 'default') FROM pg_database
  UNION ALL SELECT 'encoding', encoding::text FROM pg_database WHERE datname = 'template1'
  UNION ALL SELECT 'collation', datcollate FROM pg_database WHERE datname = 'template1'
  UNION ALL SELECT 'extension ' || extname, extnamespace::regnamespace::text FROM pg_extension
  UNION ALL SELECT 'pg_hba', string_agg(concat_ws(' ', type, database, user_name, address, auth_method, options), '; '
    ORDER BY line_number) FROM pg_hba_file_rules
) facts`

// hostScript runs the file that init writes for a single host. A pod has no systemd, so the agent starts etcd.
const hostScript = `cd /var/lib/pgha
umask 077
pgha-agent init --hosts 127.0.0.1 --name db1 --config $PWD/pgha.yml --dry-run >new.yml
mv new.yml pgha.yml
pgha-agent tls secret >cluster.secret
unset PGPASSFILE
exec pgha-agent pgha.yml`

// All three clusters have one member, and run the image's PostgreSQL with the same memory.
func TestKubeProfile_DeploymentsHaveTheSameDefaults(t *testing.T) {
	r := newParallelRelease(t, "profile")
	const memory = "resources: {limits: {memory: 512Mi}, requests: {cpu: 50m, memory: 256Mi}}"
	r.install(singleMember + withoutEtcd + withoutProxy + memory) // the store and the proxy set nothing
	script, _ := json.Marshal(hostScript)
	r.startImage("host", memory+`, command: [sh, -ec, `+string(script)+`]`)
	r.startImage("image", memory+`, env: [{name: POSTGRES_PASSWORD, value: correct-horse-battery-staple-42}]`)

	facts := map[string]map[string]string{
		"host":  r.factsOf("host", "/usr/lib/pgha/pghactl", "-c", "/var/lib/pgha/pgha.yml"),
		"image": r.factsOf("image", "pghactl"),
		"chart": r.factsOf(fullName+"-0", "pghactl"),
	}
	all := map[string]string{}
	for _, of := range facts {
		maps.Copy(all, of)
	}
	explained := map[difference]bool{}
	for _, name := range slices.Sorted(maps.Keys(all)) {
		host, image, chart := facts["host"][name], facts["image"][name], facts["chart"][name]
		if host == image && image == chart {
			continue
		}
		agree := map[string]bool{"": true, "host": image == chart, "image": host == chart, "chart": host == image}
		i := slices.IndexFunc(differences, func(d difference) bool {
			return agree[d.deployment] && regexp.MustCompile("^("+d.facts+")$").MatchString(name)
		})
		text := fmt.Sprintf("%s is %q on a host, %q in the image and %q in the chart", name, host, image, chart)
		if i < 0 {
			t.Errorf("%s: use internal/profile for all three, or add the reason to differences", text)
			continue
		}
		explained[differences[i]] = true
		t.Logf("%s: %s", text, differences[i].reason)
	}
	for _, d := range differences {
		if !explained[d] {
			t.Errorf("%s no longer differs: remove it from differences", d.facts)
		}
	}
}

// startImage runs the image in a pod of its own. fields are further keys of its container.
func (n *namespace) startImage(name, fields string) {
	n.t.Helper()
	n.apply(`{apiVersion: v1, kind: Pod, metadata: {name: ` + name + `, labels: {app.kubernetes.io/instance: pg}}, spec: {
		enableServiceLinks: false, automountServiceAccountToken: false,
		securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}},
		volumes: [{name: host, emptyDir: {}}, {name: data, emptyDir: {}}],
		containers: [{name: postgres, image: "localhost/pgha:latest", imagePullPolicy: Never, ` + fields + `,
			volumeMounts: [{name: host, mountPath: /var/lib/pgha}, {name: data, mountPath: /var/lib/postgresql/data}],
			securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}}]}}`)
}

// factsOf waits until the member in a pod has created its cluster, and returns the facts about that by name.
func (r *release) factsOf(pod string, pghactl ...string) (facts map[string]string) {
	r.t.Helper()
	r.waitFor("the cluster of "+pod, func() error {
		var p corev1.Pod
		if err := r.api.get(r.path("pods/"+pod), &p); err != nil {
			return err
		}
		server, err := r.psql(&p, factsQuery)
		if err != nil {
			return err
		}
		stored, err := r.exec(&p, slices.Concat(pghactl, []string{"show-config", "-o", "json"})...)
		if err != nil {
			return err
		}
		var settings map[string]any
		if err := json.Unmarshal([]byte(stored), &settings); err != nil {
			return err
		}
		facts = flatten("setting ", settings)
		// The chart's record of the settings that it has applied repeats them.
		maps.DeleteFunc(facts, func(name, _ string) bool { return strings.HasPrefix(name, "setting pgha.declared.") })
		return json.Unmarshal([]byte(server), &facts)
	})
	return facts
}

// The hook refuses a mistake before any object changes. Without the hook, the members keep their settings.
func TestKubeCheck_InvalidSettingsDoNoHarm(t *testing.T) {
	r := newParallelRelease(t, "check")
	const small = singleMember + withoutEtcd + withoutProxy
	r.install(small + "parameters: {work_mem: 7MB}")
	r.waitHealthy(1)
	settings := r.storedSettings()

	const mistake = small + "settings: {ttl: 3}\npgHba: [host app app all scram-sha-256]"
	r.wantRefusedUpgrade(mistake, "pg-pgha-check")
	if log := r.kubectl("logs", fullName+"-check"); !strings.Contains(log, `settings.ttl: "3": expected at least 5`) {
		t.Errorf("the hook has logged: %s", log)
	}

	for values, problem := range map[string]string{
		mistake: "bootstrap.dcs.ttl",
		small + "pgHba: [host app app all scram-sha-256]": "declared_config_refused",
	} {
		r.must(r.tryHelm(values, "upgrade", "pg", chartDir, "--no-hooks",
			"--values", r.valuesFiles[0], "--values", r.valuesFiles[1], "--values", "-"))
		r.kubectl("delete", "pod", fullName+"-0")
		r.waitHealthy(1)
		r.waitForOutput(problem, "list")
		if now := r.storedSettings(); !maps.Equal(now, settings) {
			t.Errorf("%s: the settings changed from %v to %v", values, settings, now)
		}
	}
}

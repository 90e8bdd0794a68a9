//go:build kube

package kube_test

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
)

// mistake is an error in the spec of a PghaCluster, or in its namespace.
type mistake struct {
	name string
	// values is added to a sound spec. The correction removes it, as git revert does, and adds fix.
	values, fix string
	// cause must match the message of the condition Ready. laterCause, if set, replaces it for a running cluster.
	// A change without a cause is no error, but must be reverted completely too.
	cause, laterCause string
	// stalled is true if the spec must be refused.
	stalled bool
	// before and after run around the change to the wrong spec.
	before, after func(*specTrial)
	// withEtcd gives a new cluster of three members the default layout, and single skips that size.
	withEtcd, single bool
	// several skips the single member, and later skips new clusters.
	several, later bool
}

func mistakes() []mistake {
	const backupVolume = "backupStorage: {volume: {enabled: true, size: 1Gi, accessModes: [ReadWriteOnce], storageClass: %s}}"
	return []mistake{
		{name: "image", values: "image: {tag: typo}", cause: `pulling image "localhost/pgha:typo"`, withEtcd: true},
		{
			name: "class", values: "{persistence: {storageClass: typo}, etcd: {persistence: {storageClass: typo}}}",
			cause:      `claim data-pg-pgha-0 has no volume \(StorageClass "typo"`,
			laterCause: `has StorageClass "local", but the spec has "typo"`, withEtcd: true,
		},
		{ // The test's volumes are local, so three members cannot share one.
			name: "backup-class", values: fmt.Sprintf(backupVolume, "typo"), fix: fmt.Sprintf(backupVolume, "local"),
			cause: `claim pg-pgha-backups has no volume \(StorageClass "typo"`, single: true,
		},
		{name: "resources", values: "resources: {requests: {cpu: 64}}", cause: "Insufficient cpu"},
		{name: "secret", values: "backupStorage: {envSecret: absent}", cause: `secret "absent" not found`},
		{name: "secret-volume", values: "backupStorage: {filesSecret: absent}", cause: "needs Secret absent"},
		{ // The operator would refuse a literal value.
			name: "crash", values: "env: [{name: PGHA_SAFETY_MARGIN, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]",
			cause: "container postgres .*CrashLoopBackOff",
		},
		// The agent runs, but the gateway refuses the Lease of another scope.
		{name: "store", values: "env: [{name: PGHA_SCOPE, value: typo}]", cause: "consensus store.*leases/typo", single: true},
		{
			name: "startup", values: "env: [{name: PGHA_STATE_DIR, value: /typo}]",
			cause: "could not start the agent.*/typo", single: true,
		},
		{name: "setting", values: "settings: {ttl: 30s}", cause: "ttl.*30s", stalled: true},
		{name: "quorum", values: quorumMode},
		{name: "scale", values: singleMember, several: true},
		{name: "parameters", values: "parameters: {max_connections: 150, wal_level: replica}", single: true},
		{name: "scope", values: "scope: other", cause: "scope.*stop them first", stalled: true, later: true},
		{name: "store-type", values: withoutEtcd, cause: "store.type.*stop them first", stalled: true, several: true, later: true},
		{name: "unit", values: "parameters: {work_mem: 16M}", cause: "work_mem.*16M", stalled: true},
		{name: "range", values: "parameters: {work_mem: 1kB}", cause: "work_mem.*1kB", stalled: true}, // only PostgreSQL checks it
		{
			name: "hba", values: "pgHba: [local all all trust, host all all all scram-sha-256]",
			cause: "pgHba.*replication", stalled: true, several: true,
		},
		{name: "version", values: "{postgresVersion: 16, image: {tag: latest}}", cause: `\b16\b.*\b17\b|\b17\b.*\b16\b`},
		{ // While the spec is valid, the operator restores the Service before a status could show that.
			name: "service", values: "{strict: true, synchronousMode: 'off'}", cause: "Service pg-pgha is missing",
			before: (*specTrial).awaitService, after: (*specTrial).deleteService,
		},
		{ // The variable replaces the pods of a running cluster. The quota stays, so this is the last mistake.
			name: "quota", values: "env: [{name: UNUSED, value: x}]", fix: "resources: {limits: {cpu: 2}}",
			cause: "must specify limits.cpu", before: (*specTrial).addQuota,
		},
	}
}

// Select a part with a pattern such as /creation-3/image. The later mistakes follow each other on one cluster.
func TestKubeMistakes_CorrectionRepairsTheCluster(t *testing.T) {
	nightly(t)
	installOperator(t)
	for _, members := range []int{3, 1} {
		all := slices.DeleteFunc(mistakes(), func(m mistake) bool { return m.single && members > 1 || m.several && members == 1 })
		t.Run(fmt.Sprint("creation-", members), func(t *testing.T) {
			t.Parallel()
			for _, m := range slices.DeleteFunc(slices.Clone(all), func(m mistake) bool { return m.later }) {
				t.Run(m.name, func(t *testing.T) {
					newSpecTrial(t, fmt.Sprint(m.name, "-", members), members, m.withEtcd && members > 1).try(m, m.cause)
				})
			}
		})
		t.Run(fmt.Sprint("later-", members), func(t *testing.T) {
			t.Parallel()
			s := newSpecTrial(t, fmt.Sprint("later-", members), members, members > 1)
			s.applySpec("pg", s.sound...)
			s.awaitReady()
			s.writeRow()
			for _, m := range all {
				passed := t.Run(m.name, func(sub *testing.T) {
					s.t = sub
					defer func() { s.t = t }()
					s.try(m, cmp.Or(m.laterCause, m.cause))
				})
				if !passed {
					return
				}
			}
		})
	}
}

// specTrial is a resource that gets mistakes and corrections. It has the shipped timeouts.
type specTrial struct {
	*release
	// sound holds the values files of the last correct spec.
	sound []string
	rows  int
}

func newSpecTrial(t *testing.T, name string, members int, defaultLayout bool) *specTrial {
	t.Helper()
	s := &specTrial{release: newRelease(t, name)}
	s.sound = []string{readFile(t, chartDir+"/profiles/laptop.yaml"), fmt.Sprint("replicas: ", members)}
	if !defaultLayout { // it starts faster
		s.sound = append(s.sound, withoutEtcd, withoutProxy)
	}
	t.Cleanup(func() { _, _ = s.tryKubectl("delete", "pgha", "pg", "--wait=false") })
	return s
}

// try makes a mistake, waits until the status names its cause, and corrects nothing but the spec.
func (s *specTrial) try(m mistake, cause string) {
	s.t.Helper()
	claims := s.boundClaims()
	if m.before != nil {
		m.before(s)
	}
	s.applySpec("pg", append(slices.Clone(s.sound), m.values)...)
	if m.after != nil {
		m.after(s)
	}
	if cause == "" {
		s.awaitReady()
	} else {
		s.awaitCause(m, cause)
	}
	bound := s.boundClaims()
	maps.Copy(bound, claims)

	s.sound = append(s.sound, m.fix)
	s.applySpec("pg", s.sound...)
	s.awaitReady()
	s.writeRow()
	s.checkClaims(bound)
	s.waitForSettings(s.settingsOfNewCluster())
}

func (s *specTrial) awaitCause(m mistake, cause string) {
	s.t.Helper()
	pattern := regexp.MustCompile(cause)
	s.t.Log(s.awaitStatus("the cause "+cause, func(ready *metav1.Condition) bool {
		named := ready.Status == metav1.ConditionFalse && pattern.MatchString(ready.Message)
		switch {
		case ready.Status == metav1.ConditionTrue && s.rows == 0:
			s.t.Fatalf("the new cluster is ready despite the mistake: %s", ready.Message)
		case !named && ready.Reason == "NotApplied" && m.after == nil:
			s.t.Fatalf("the spec is refused for another cause: %s", ready.Message)
		}
		return named && (!m.stalled || s.resourceStatus(`.conditions[?(@.type=="Stalled")].status`) == "True")
	}))
}

// newClusterSettings maps the values of a spec to a function that returns the settings of a new cluster with it.
var newClusterSettings sync.Map

// settingsOfNewCluster returns the effective settings of a cluster that has never had another spec than the sound one.
func (s *specTrial) settingsOfNewCluster() string {
	s.t.Helper()
	settings, _ := newClusterSettings.LoadOrStore(strings.Join(s.sound, ""), sync.OnceValue(func() (settings string) {
		s.t.Run("reference", func(t *testing.T) {
			fresh := &specTrial{release: newRelease(t, "new-"+s.name)}
			fresh.applyResource("pg", s.sound...)
			fresh.awaitReady()
			if len(fresh.pods("member")) > 1 {
				fresh.waitForQuorumMode()
			}
			settings = fresh.effectiveSettings()
		})
		return settings
	}))
	return settings.(func() string)()
}

// effectiveSettings returns the dynamic configuration, and the parameters and pg_hba.conf in effect on the primary.
func (r *release) effectiveSettings() string {
	r.t.Helper()
	primary := r.primary()
	text := r.must(r.exec(primary, "pghactl", "show-config")) + "\n" + r.must(r.psql(primary, `
		SELECT name || ' = ' || setting FROM pg_settings WHERE name !~ '^(primary_|recovery_target|restore_command)'
		UNION ALL SELECT concat_ws(' ', type, database, user_name, address, auth_method, options) FROM pg_hba_file_rules`))
	return regexp.MustCompile(fullName+`-\d+`).ReplaceAllString(strings.ReplaceAll(text, r.name, "NAMESPACE"), "MEMBER")
}

func (r *release) waitForSettings(want string) {
	r.t.Helper()
	r.waitFor("the settings of a new cluster", func() error {
		if got := r.effectiveSettings(); got != want {
			only := func(a, b string) []string {
				return slices.DeleteFunc(strings.Split(a, "\n"), func(line string) bool { return slices.Contains(strings.Split(b, "\n"), line) })
			}
			return fmt.Errorf("got %q in place of %q", only(got, want), only(want, got))
		}
		return nil
	})
}

// awaitStatus waits until the condition Ready of the current spec is accepted, and returns its message.
func (s *specTrial) awaitStatus(description string, accept func(ready *metav1.Condition) bool) string {
	s.t.Helper()
	var ready *metav1.Condition
	s.waitFor(description, func() error {
		var resource struct {
			Metadata metav1.ObjectMeta
			Status   struct{ Conditions []metav1.Condition }
		}
		s.must("", s.api.get("/apis/pgha.github.io/v1alpha1/namespaces/"+s.name+"/pghaclusters/pg", &resource))
		ready = meta.FindStatusCondition(resource.Status.Conditions, "Ready")
		switch {
		case ready == nil || ready.ObservedGeneration != resource.Metadata.Generation:
			return errors.New("the operator has not observed the spec")
		case accept(ready):
			return nil
		}
		return fmt.Errorf("the status is %s: %s", ready.Reason, ready.Message)
	})
	return ready.Message
}

func (s *specTrial) awaitReady() {
	s.t.Helper()
	s.awaitStatus("a ready cluster", func(ready *metav1.Condition) bool {
		if ready.Reason == "NotApplied" {
			s.t.Fatalf("the correct spec is refused: %s", ready.Message)
		}
		return ready.Status == metav1.ConditionTrue
	})
}

// writeRow adds a row, and checks that an application finds it and all earlier ones through the Service.
func (s *specTrial) writeRow() {
	s.t.Helper()
	s.must(s.psql(s.primary(),
		"CREATE TABLE IF NOT EXISTS kept (n int); GRANT SELECT ON kept TO admin; INSERT INTO kept VALUES (1)"))
	s.rows++
	query := fmt.Sprintf("(SELECT count(*) FROM kept) = %d", s.rows)
	s.waitFor("all rows through the Service", func() error {
		return s.tryLogin(fullName, login{"admin", "postgres", fullName + "-credentials", "admin", query})
	})
}

func (s *specTrial) awaitService() {
	s.applySpec("pg", s.sound...)
	s.waitFor("the objects", func() error {
		return s.api.get("/apis/apps/v1/namespaces/"+s.name+"/statefulsets/"+fullName, &struct{}{})
	})
}

func (s *specTrial) deleteService() {
	s.awaitStatus("the refusal", func(ready *metav1.Condition) bool { return ready.Reason == "NotApplied" })
	s.kubectl("delete", "service", fullName)
}

func (s *specTrial) addQuota() {
	s.kubectl("create", "quota", "cpu", "--hard=limits.cpu=50")
	s.kubectl("wait", "quota/cpu", "--for=jsonpath={.status.used}", waitFlag)
}

// boundClaims maps the name of each claim that has a volume to its UID.
func (n *namespace) boundClaims() map[string]types.UID {
	n.t.Helper()
	var list corev1.PersistentVolumeClaimList
	n.get("persistentvolumeclaims", &list)
	bound := map[string]types.UID{}
	for _, claim := range list.Items {
		if claim.Spec.VolumeName != "" && claim.DeletionTimestamp == nil {
			bound[claim.Name] = claim.UID
		}
	}
	return bound
}

func (n *namespace) checkClaims(before map[string]types.UID) {
	n.t.Helper()
	now := n.boundClaims()
	for name, uid := range before {
		if now[name] != uid {
			n.t.Errorf("the bound claim %s was deleted", name)
		}
	}
}

// Helm cannot delete pods or claims, so the test runs the commands that it prints, and those of the guide.
func TestKubeMistakes_HelmPrintsTheRepair(t *testing.T) {
	nightly(t)
	r := newParallelRelease(t, "repair")
	values := func(tag, class string) string {
		return singleMember + withoutProxy + fmt.Sprintf(`
image: {tag: %s}
persistence: {storageClass: %s}
etcd: {persistence: {storageClass: %[2]s}}
backupStorage: {volume: {enabled: true, size: 1Gi, accessModes: [ReadWriteOnce], storageClass: %[2]s}}`, tag, class)
	}
	waitForClass := func(class string) {
		for _, name := range []string{"data-" + fullName + "-0", "data-" + fullName + "-etcd-2"} {
			r.waitFor(name+" with the class "+class, func() error {
				var claim corev1.PersistentVolumeClaim
				if err := r.api.get(r.path("persistentvolumeclaims/"+name), &claim); err != nil {
					return err
				} else if got := *claim.Spec.StorageClassName; got != class {
					return fmt.Errorf("it has %s", got)
				}
				return nil
			})
		}
	}
	refusal := func(values string) string {
		_, err := r.tryHelm(values, "upgrade", "--install", "pg", chartDir, "--values", r.valuesFiles[0],
			"--values", r.valuesFiles[1], "--values", "-")
		if err == nil {
			t.Fatalf("Helm accepted %s", values)
		}
		t.Log(err)
		return err.Error()
	}

	// An uninstallation keeps the claims.
	r.install(values("typo", "first"))
	waitForClass("first")
	r.uninstall()
	r.runNotes(refusal(values("typo", "second")), "xargs")
	claimNotes := r.install(values("typo", "second"))
	r.runNotes(claimNotes, "xargs")
	waitForClass("second")

	_, guide, _ := strings.Cut(readFile(t, "../../docs/how-to/kubernetes.md"), "\n## Troubleshoot\n")
	guide, _, _ = strings.Cut(strings.ReplaceAll(guide, "kubectl ", "kubectl -n "+r.name+" "), "\n| ")
	r.runNotes(guide, "-n "+r.name)
	r.runNotes(refusal(values("typo", "third")), "metadata.name="+fullName+"-backups")
	r.install(values("typo", "third"))
	waitForClass("third")

	r.runNotes(refusal(values("typo", "local")), "xargs")
	r.install(values("typo", "local"))
	waitForClass("local")
	r.waitForEvent(fullName+"-0", "localhost/pgha:typo")

	podNotes := r.install(values("latest", "local"))
	t.Log(podNotes)
	r.runNotes(podNotes, "delete pod -l 'statefulset")
	r.waitHealthy(1)
	r.waitForEtcd(3)

	// The commands do no harm if they are run again.
	pods, claims := r.podIDs(""), r.boundClaims()
	r.runNotes(claimNotes, "xargs")
	r.runNotes(podNotes, "delete pod -l 'statefulset")
	r.checkClaims(claims)
	if now := r.podIDs(""); !maps.Equal(pods, now) {
		t.Errorf("pods were replaced: %v, then %v", pods, now)
	}
	if notes := r.install(values("latest", "local")); strings.Contains(notes, "delete pod") {
		t.Errorf("the notes of a working cluster suggest a repair:\n%s", notes)
	}
}

// Argo CD applies rendered manifests, in which the chart cannot compare the values with the running cluster.
func TestKubeMistakes_PodsRefuseRenderedChanges(t *testing.T) {
	nightly(t)
	r := newParallelRelease(t, "rendered")
	const small = withoutEtcd + withoutProxy
	r.applyRendered(small)
	r.waitHealthy(3)
	r.waitForDefaultDurability()
	w := r.startWriter(fullName, noTimeout)
	w.reconnects.Store(true)
	settings := r.effectiveSettings()
	revert := func() {
		t.Helper()
		r.applyRendered(small)
		r.waitHealthy(3)
		r.waitFor("the reverted file in the primary's pod", func() error {
			_, err := r.exec(r.primary(), "pghactl", "show-config")
			return err
		})
		r.waitForSettings(settings)
		w.waitForWrites(20)
	}

	pods := r.podIDs("member")
	r.applyRendered(small + "postgresVersion: 15\nimage: {tag: typo-pg15}")
	r.waitForOutput("the new image has", "list")
	revert()
	if now := r.podIDs("member"); !maps.Equal(pods, now) {
		t.Errorf("pods were replaced: %v, then %v", pods, now)
	}

	r.applyRendered("")
	r.waitForEvent(r.primary().Name, "new pods would use") // pghactl in the pod already reads the other store
	r.kubectl("rollout", "status", "statefulset/"+fullName+"-etcd", waitFlag)
	w.waitForWrites(20)
	primary, standby := r.primary(), fullName+"-0"
	if primary.Name == standby {
		standby = fullName + "-1"
	}
	r.kubectl("delete", "pod", standby)
	r.waitForEvent(standby, "uses the consensus store")
	w.waitForWrites(20)
	revert()
	if now := r.primary(); now.UID != primary.UID {
		t.Errorf("the primary %s was replaced by %s", primary.Name, now.Name)
	}
	t.Logf("a session waited at most %v", w.longestSessionWait())
	w.verify()
}

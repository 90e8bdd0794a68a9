//go:build kube

package kube_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// earlierRelease is a commit of which the Makefile builds an image.
type earlierRelease struct {
	commit string
	// edit changes a setting that the values lack. The chart refuses the upgrade until it gets the values in step.
	edit, step string
}

func TestKubeUpgrade_FromEarlierReleases(t *testing.T) {
	for _, old := range []earlierRelease{
		{"e15594b0", "synchronous_mode_strict=false", `scope: NAMESPACE-pg-pgha
synchronousMode: quorum
strict: false
settings: {pgha: {tune: true}}
parameters: {max_connections: 300, wal_level: logical}`},
		{"f1ef96ab", "max_timelines_history=50", ""},
	} {
		// One commit at a time: two releases with etcd, proxies and backups saturate two cores.
		t.Run(old.commit, func(t *testing.T) {
			// The layouts of the defaults and of the quick start.
			for store, layout := range map[string]string{"etcd": "", "lease": withoutEtcd + withoutProxy} {
				t.Run(store, func(t *testing.T) { newParallelRelease(t, old.commit+"-"+store).upgradeFrom(old, layout) })
			}
		})
	}
}

// upgradeFrom installs an earlier release, gives it a history, and upgrades it under a writer.
func (r *release) upgradeFrom(old earlierRelease, layout string) {
	t := r.t
	values := layout + backupValues + `backup: /backups/pgbackrest
roles: [{name: shop, password: generate}]
databases: [{name: shop, owner: shop}]
`
	r.installCommit(old.commit, values)
	w := r.startWriter(fullName, defaultWriteTimeout)
	r.waitHealthy(3)
	if layout == "" {
		r.waitForEtcd(3)
	}
	r.waitForBackupList(fullBackup)
	first := r.primary()
	r.waitFor("an edit of the settings", func() error {
		_, err := r.exec(first, "pghactl", "edit-config", "--force", "-s", old.edit, "-p", "work_mem=7MB")
		return err
	})
	r.waitFor("a switchover", func() error {
		_, err := r.exec(first, "pghactl", "switchover", "--force")
		return err
	})
	r.waitForNewPrimary(first)
	r.waitHealthy(3)
	second := r.primary()
	backup := regexp.MustCompile(fullBackup).FindString(r.must(r.exec(second, "pghactl", "backup", "list")))
	settings, password := r.storedSettings(), r.secretKey(fullName+"-role-shop", "password")

	if old.step != "" {
		r.wantRefusedUpgrade(values, "set it to "+r.name+"-pg-pgha", "synchronousMode=", "strict=")
	}
	w.measure("upgraded", func() {
		r.runNotes(r.install(values+strings.ReplaceAll(old.step, "NAMESPACE", r.name)), " wait ")
	})
	for _, p := range r.pods("") {
		if image := p.Spec.Containers[0].Image; image != "localhost/pgha:latest" {
			t.Errorf("%s has the image %s", p.Name, image)
		}
	}
	r.waitFor("the settings of this chart", func() error {
		if r.storedSettings()["pgha.keep_slots"] != "true" {
			return fmt.Errorf("got %v", r.storedSettings())
		}
		return nil
	})
	now := r.storedSettings()
	for key, value := range settings {
		if now[key] != value && !strings.HasPrefix(key, "pgha.declared.") {
			t.Errorf("the setting %s changed from %s to %s", key, value, now[key])
		}
	}

	w.measure("pod and volume replaced", func() { r.loseVolume(r.standbyOf(r.primary()).Name) })
	r.checkOldHistory(first.Name, second.Name)
	r.waitForBackupList(backup)
	r.archiveWAL()
	r.must("", r.tryLogin(fullName+"-primary", login{"shop", "shop", fullName + "-role-shop", "password", "true"}))
	if r.secretKey(fullName+"-role-shop", "password") != password {
		t.Error("the password of the declared role changed")
	}
	w.verify()
	t.Log("\n" + r.must(r.exec(r.primary(), "sh", "-c", "pghactl list; pghactl history; pghactl backup list")))
}

// installCommit installs the chart and the image of an earlier commit.
func (r *release) installCommit(commit, values string) {
	r.t.Helper()
	dir := r.t.TempDir()
	r.must(r.run("", "sh", "-ec", `git -C ../.. archive "$1" deploy/helm/pgha | tar -x -C "$2"`, "sh", commit, dir))
	chart := filepath.Join(dir, "deploy/helm/pgha")
	r.must(r.tryHelm(values, "install", "pg", chart, "--values", chart+"/profiles/laptop.yaml", "--values", "-",
		"--set-string", "image.repository=localhost/pgha-release,image.tag="+commit))
}

// wantRefusedUpgrade checks that the chart refuses values with all of the given texts, and changes no object.
func (r *release) wantRefusedUpgrade(values string, texts ...string) {
	r.t.Helper()
	revision := func() string {
		return r.kubectl("get", "configmap/"+fullName, "statefulset/"+fullName,
			"--output=jsonpath={.items[0].metadata.resourceVersion} {.items[1].metadata.generation}")
	}
	before := revision()
	_, err := r.tryInstall(values)
	for _, text := range texts {
		if !strings.Contains(fmt.Sprint(err), text) {
			r.t.Fatalf("want a refusal with %q, got %v", text, err)
		}
	}
	r.t.Log(err)
	if after := revision(); after != before {
		r.t.Errorf("the refused upgrade changed the revisions from %s to %s", before, after)
	}
}

// storedSettings returns the dynamic configuration as JSON values by dotted path.
func (r *release) storedSettings() map[string]string {
	r.t.Helper()
	var settings map[string]any
	r.must("", json.Unmarshal([]byte(r.must(r.exec(r.primary(), "pghactl", "show-config", "-o", "json"))), &settings))
	return flatten("", settings)
}

func flatten(prefix string, section map[string]any) map[string]string {
	flat := map[string]string{}
	for key, value := range section {
		if inner, ok := value.(map[string]any); ok {
			maps.Copy(flat, flatten(prefix+key+".", inner))
		} else {
			flat[prefix+key] = fmt.Sprint(value)
		}
	}
	return flat
}

// checkOldHistory looks for the switchover and the edit that preceded the upgrade.
func (r *release) checkOldHistory(from, to string) {
	r.t.Helper()
	type roleChange struct{ From, To string }
	var history struct {
		RoleChanges []roleChange `json:"role_changes"`
		Changes     json.RawMessage
	}
	text := r.must(r.exec(r.primary(), "pghactl", "history", "-o", "json"))
	r.must("", json.Unmarshal([]byte(text), &history))
	if !slices.Contains(history.RoleChanges, roleChange{from, to}) || !strings.Contains(string(history.Changes), "work_mem") {
		r.t.Errorf("the history lacks the switchover from %s to %s, or the edit of work_mem:\n%s", from, to, text)
	}
}

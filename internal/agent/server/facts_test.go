package server

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/agent/agenttest"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

// A primary that is configured to follow another cluster may have to stay primary, so it keeps its replication mode and
// slots.
func TestSetConfig_PrimaryKeepsModeWithStandbyCluster(t *testing.T) {
	d, _, err := config.ParseDynamic([]byte(`{"synchronous_mode": true, "failsafe_mode": true, "standby_cluster": {"host": "h"}, "slots": {"cdc": {"database": "app", "plugin": "pgoutput"}}}`))
	if err != nil {
		t.Fatal(err)
	}
	for role, mode := range map[pgstate.Role]election.SyncMode{pgstate.RolePrimary: election.SyncOn, pgstate.RoleStandby: election.SyncOff} {
		f := newFacts()
		f.Local.Role = role
		f.SetConfig(f.Config, d)
		if p := f.Policy; p.Sync.Mode != mode || p.FailsafeMode != (role == pgstate.RolePrimary) || (len(p.Slots.Permanent) == 1) != p.FailsafeMode || !p.StandbyCluster {
			t.Errorf("%s: synchronous mode %v, failsafe mode %t, slots %v", role, p.Sync.Mode, p.FailsafeMode, p.Slots.Permanent)
		}
	}
}

// on_reload runs for every requested reload, even if no file changed (row H-213).
func TestReloaded_Events(t *testing.T) {
	f := newFacts()
	f.Local.Server, f.Local.Role = election.ServerRunning, pgstate.RoleStandby
	if got := f.reloaded(false); got != nil {
		t.Errorf("no change and no request: %v", got)
	}
	f.Reload(f.Config)
	for i, want := range []string{"[{on_reload replica}]", "[]"} {
		if got := fmt.Sprint(f.reloaded(false)); got != want {
			t.Errorf("call %d after a reload: %s, want %s", i+1, got, want)
		}
	}
	f.Policy.StandbyCluster, f.Leadership = true, election.LeaderLease{Revision: 1}
	if got := fmt.Sprint(f.reloaded(true)); got != "[{on_reload standby_leader}]" {
		t.Errorf("the leader of a standby cluster: %s", got)
	}
}

func TestUnsupportedDynamic(t *testing.T) {
	d, _, err := config.ParseDynamic([]byte(`{"slots": {"keep": {"type": "physical"}, "cdc": {"database": "app", "plugin": "pgoutput"}}, "ttl": 30, "retry_timeout": 10}`))
	if err != nil {
		t.Fatal(err)
	}
	named := unsupportedDynamic(d)
	for _, word := range []string{"slots: cdc", "retry_timeout"} {
		if !slices.ContainsFunc(named, func(s string) bool { return strings.Contains(s, word) }) {
			t.Errorf("%s is not named: %q", word, named)
		}
	}
	if slices.ContainsFunc(named, func(s string) bool { return strings.Contains(s, "keep") }) {
		t.Errorf("a physical slot is named: %q", named)
	}
	if quiet := unsupportedDynamic(config.DefaultDynamic()); len(quiet) > 0 {
		t.Errorf("reported for the defaults: %q", quiet)
	}
}

// The replication mode must not change when an agent restarts while /config is invalid.
func TestApplyDynamic_InvalidAfterRestartKeepsCached(t *testing.T) {
	for _, file := range []string{dynamicFile, patroniDynamicFile} {
		o := postgres.Options{StateDir: t.TempDir(), DataDir: t.TempDir()}
		dir := map[string]string{dynamicFile: o.StateDir, patroniDynamicFile: o.DataDir}[file]
		if err := os.WriteFile(filepath.Join(dir, file), []byte(`{"synchronous_mode": "quorum", "ttl": 25}`), 0o600); err != nil {
			t.Fatal(err)
		}
		f := newFacts()
		f.SetConfig(&config.Config{Name: "a"}, firstDynamic(&config.Config{Name: "a"}, cachedDynamic(o)))
		s := dcs.Snapshot{KVs: []dcs.KV{{Key: dcs.KeyConfig, Value: []byte(`{"ttl": "20s"}`), ModRevision: 5}}}
		if got := agenttest.Tracker(); f.ApplyDynamic(s, got) || !got.Has("configuration") {
			t.Error("the invalid configuration was applied or not reported")
		}
		if f.Dynamic.SynchronousMode != config.SyncQuorum || f.Dynamic.TTL != 25*time.Second {
			t.Errorf("%s: %+v", file, f.Dynamic)
		}
	}
}

// A member that has never read a valid configuration, or misses a standby_cluster section in an invalid one, could
// wrongly promote a standby cluster.
func TestApplyDynamic_InvalidMayHideStandbyCluster(t *testing.T) {
	for text, known := range map[string]string{`{"ttl":`: "", `{"ttl": "x", "standby_cluster": {"host": "h"}}`: `{"ttl":10}`} {
		f := newFacts()
		f.RawConfig = []byte(known)
		f.ApplyDynamic(dcs.Snapshot{KVs: []dcs.KV{{Key: dcs.KeyConfig, Value: []byte(text), ModRevision: 5}}}, agenttest.Tracker())
		if !f.Known.ConfigUnread {
			t.Errorf("with cached %q, ConfigUnread is not set for %q", known, text)
		}
		f.ApplyDynamic(dcs.Snapshot{KVs: []dcs.KV{{Key: dcs.KeyConfig, Value: []byte(`{"ttl":10}`), ModRevision: 6}}}, agenttest.Tracker())
		if f.Known.ConfigUnread {
			t.Error("ConfigUnread is still set after a valid configuration")
		}
	}
}

// A direct write to etcd can remove the section's source. That must not cause a promotion, even after a restart. Only
// removing the section does.
func TestApplyDynamic_StandbyClusterWithoutSource(t *testing.T) {
	const known = `{"standby_cluster":{"host":"10.9.0.1"}}`
	o := postgres.Options{StateDir: t.TempDir(), DataDir: t.TempDir()}
	if err := os.WriteFile(filepath.Join(o.StateDir, dynamicFile), []byte(known), 0o600); err != nil {
		t.Fatal(err)
	}
	f := newFacts()
	f.RawConfig = cachedDynamic(o)
	f.SetConfig(&config.Config{Name: "a"}, firstDynamic(&config.Config{Name: "a"}, f.RawConfig))
	got := agenttest.Tracker()
	for revision, text := range []string{`{"standby_cluster":{"primary_slot_name":"dr"}}`, `{"standby_cluster":{"host":""},"ttl":25}`, `{"standby_cluster":{"host":null,"port":0}}`} {
		s := dcs.Snapshot{KVs: []dcs.KV{{Key: dcs.KeyConfig, Value: []byte(text), ModRevision: int64(revision + 5)}}}
		if f.ApplyDynamic(s, got) || !got.Has("configuration") {
			t.Errorf("%s was applied or not reported", text)
		}
		if section := f.Dynamic.StandbyCluster; section == nil || section.Host != "10.9.0.1" || string(f.RawConfig) != known {
			t.Errorf("%s: it follows %+v, and keeps %s", text, section, f.RawConfig)
		}
	}
	if !f.ApplyDynamic(dcs.Snapshot{KVs: []dcs.KV{{Key: dcs.KeyConfig, Value: []byte(`{"ttl":25}`), ModRevision: 9}}}, got) || f.Dynamic.StandbyCluster != nil || got.Has("configuration") {
		t.Errorf("removing the section did not end standby mode: %+v", f.Dynamic)
	}
}

// A member that joined later has never seen a source, and relies on the leader's role.
func TestApplyDynamic_NewMemberUsesLeaderRole(t *testing.T) {
	for role, unread := range map[string]bool{"standby_leader": true, "primary": false} {
		f := newFacts()
		f.Known.Cluster.Leader.Name, f.Known.Cluster.Members = "b", []election.Member{{Name: "b", Role: role}}
		got := agenttest.Tracker()
		took := f.ApplyDynamic(dcs.Snapshot{KVs: []dcs.KV{{Key: dcs.KeyConfig, Value: []byte(`{"standby_cluster":{"primary_slot_name":"dr"}}`), ModRevision: 5}}}, got)
		if f.Known.ConfigUnread != unread || took == unread || got.Has("configuration") != unread {
			t.Errorf("leader role %s: may be promoted %t, applied %t", role, !f.Known.ConfigUnread, took)
		}
	}
}

// If the store is emptied during a pause, a cached pause could never be ended and no leader would be elected.
func TestForgetPause(t *testing.T) {
	f := newFacts()
	f.RawConfig = []byte(`{"pause": true, "ttl": 25}`)
	f.SetConfig(&config.Config{Name: "a"}, firstDynamic(&config.Config{Name: "a"}, f.RawConfig))
	if !f.Dynamic.Pause {
		t.Fatal("there is no pause to end")
	}
	f.ForgetPause()
	if f.Dynamic.Pause || f.Known.ResumedAt == 0 || f.Dynamic.TTL != 25*time.Second || string(f.RawConfig) != `{"ttl":25}` {
		t.Errorf("%s: %+v", f.RawConfig, f.Dynamic)
	}
}

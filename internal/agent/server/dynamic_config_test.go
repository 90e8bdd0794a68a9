package server

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/agent/agenttest"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

// What is asked for and not done is named, and nothing else is.
func TestWhatIsNotDoneIsNamed(t *testing.T) {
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
		t.Errorf("named without reason: %q", quiet)
	}
}

// The mode of a cluster must not change because an agent was restarted while /config is of no use.
func TestARestartUnderAConfigurationThatNobodyCanReadChangesNothing(t *testing.T) {
	for _, file := range []string{dynamicFile, patroniDynamicFile} {
		o := postgres.Options{StateDir: t.TempDir(), DataDir: t.TempDir()}
		dir := map[string]string{dynamicFile: o.StateDir, patroniDynamicFile: o.DataDir}[file]
		if err := os.WriteFile(filepath.Join(dir, file), []byte(`{"synchronous_mode": "quorum", "ttl": 25}`), 0o600); err != nil {
			t.Fatal(err)
		}
		f := newFacts()
		f.SetConfig(&config.Config{Name: "a"}, firstDynamic(&config.Config{Name: "a"}, keptDynamic(o)))
		s := dcs.Snapshot{KVs: []dcs.KV{{Key: dcs.KeyConfig, Value: []byte(`{"ttl": "20s"}`), ModRevision: 5}}}
		if said := agenttest.Tracker(); f.ApplyDynamic(s, said) || !said.Has("configuration") {
			t.Error("it was taken")
		}
		if f.Dynamic.SynchronousMode != config.SyncQuorum || f.Dynamic.TTL != 25*time.Second {
			t.Errorf("%s: %+v", file, f.Dynamic)
		}
	}
}

// A member that has never read a usable configuration, or does not know of a section that stands in one of no use, might promote a standby cluster.
func TestAConfigurationThatNobodyCanReadMayAskForAStandbyCluster(t *testing.T) {
	for text, known := range map[string]string{`{"ttl":`: "", `{"ttl": "x", "standby_cluster": {"host": "h"}}`: `{"ttl":10}`} {
		f := newFacts()
		f.RawConfig = []byte(known)
		f.ApplyDynamic(dcs.Snapshot{KVs: []dcs.KV{{Key: dcs.KeyConfig, Value: []byte(text), ModRevision: 5}}}, agenttest.Tracker())
		if !f.Known.ConfigUnread {
			t.Errorf("after %q it goes by %q", known, text)
		}
		f.ApplyDynamic(dcs.Snapshot{KVs: []dcs.KV{{Key: dcs.KeyConfig, Value: []byte(`{"ttl":10}`), ModRevision: 6}}}, agenttest.Tracker())
		if f.Known.ConfigUnread {
			t.Error("the next one can be read")
		}
	}
}

// Written past pgha, the section may lose its source: nobody is promoted for that, not after a restart either. Only without the section is there a primary.
func TestAStandbyClusterWhoseSourceIsGoneStaysOne(t *testing.T) {
	const known = `{"standby_cluster":{"host":"10.9.0.1"}}`
	o := postgres.Options{StateDir: t.TempDir(), DataDir: t.TempDir()}
	if err := os.WriteFile(filepath.Join(o.StateDir, dynamicFile), []byte(known), 0o600); err != nil {
		t.Fatal(err)
	}
	f := newFacts()
	f.RawConfig = keptDynamic(o)
	f.SetConfig(&config.Config{Name: "a"}, firstDynamic(&config.Config{Name: "a"}, f.RawConfig))
	said := agenttest.Tracker()
	for revision, text := range []string{`{"standby_cluster":{"primary_slot_name":"dr"}}`, `{"standby_cluster":{"host":""},"ttl":25}`, `{"standby_cluster":{"host":null,"port":0}}`} {
		s := dcs.Snapshot{KVs: []dcs.KV{{Key: dcs.KeyConfig, Value: []byte(text), ModRevision: int64(revision + 5)}}}
		if f.ApplyDynamic(s, said) || !said.Has("configuration") {
			t.Errorf("%s was taken, or nobody is told", text)
		}
		if section := f.Dynamic.StandbyCluster; section == nil || section.Host != "10.9.0.1" || string(f.RawConfig) != known {
			t.Errorf("%s: it follows %+v, and keeps %s", text, section, f.RawConfig)
		}
	}
	if !f.ApplyDynamic(dcs.Snapshot{KVs: []dcs.KV{{Key: dcs.KeyConfig, Value: []byte(`{"ttl":25}`), ModRevision: 9}}}, said) || f.Dynamic.StandbyCluster != nil || said.Has("configuration") {
		t.Errorf("without the section it is to have a primary: %+v", f.Dynamic)
	}
}

// A member that joined after that has never known a source, and goes by who leads.
func TestAMemberThatFindsNoSourceIsNotPromotedWhereAStandbyLeads(t *testing.T) {
	for role, unread := range map[string]bool{"standby_leader": true, "primary": false} {
		f := newFacts()
		f.Known.Cluster.Leader.Name, f.Known.Cluster.Members = "b", []election.Member{{Name: "b", Role: role}}
		said := agenttest.Tracker()
		took := f.ApplyDynamic(dcs.Snapshot{KVs: []dcs.KV{{Key: dcs.KeyConfig, Value: []byte(`{"standby_cluster":{"primary_slot_name":"dr"}}`), ModRevision: 5}}}, said)
		if f.Known.ConfigUnread != unread || took == unread || said.Has("configuration") != unread {
			t.Errorf("a %s leads: may be promoted %t, took it %t", role, !f.Known.ConfigUnread, took)
		}
	}
}

// A pause that is nowhere to be seen could not be ended, and nobody would lead: a store that was emptied in a pause.
func TestAPauseEndsWithTheStoreThatSaidIt(t *testing.T) {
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

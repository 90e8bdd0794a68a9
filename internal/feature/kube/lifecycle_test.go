package kube

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/dcs"
)

func TestCheckTemplate_RefusesOnlyWhatWouldStopOrSplitTheCluster(t *testing.T) {
	leader := map[string]string{storeAnnotation: "etcd/a", versionAnnotation: "17", imageAnnotation: "17"}
	for _, tt := range []struct {
		store, image string
		refused      bool
	}{
		{"etcd/a", "17", false},
		{"etcd/a", "17,18", false},
		{"etcd/a", "", false},
		{"etcd/a", "18,19", true},
		{"etcd/b", "17", true},
		{"kubernetes/a", "17", true},
	} {
		template := map[string]string{storeAnnotation: tt.store, imageAnnotation: tt.image}
		if p := checkTemplate(leader, template); (p != nil) != tt.refused {
			t.Errorf("%+v: got %v", tt, p)
		}
	}
}

func (s *apiServer) setMetadata(pod string, metadata map[string]any) {
	merge(s.objects["/api/v1/namespaces/db/pods/"+pod], map[string]any{"metadata": metadata})
}

func TestCheckStore_RefusesWhileAPodHasAnotherStore(t *testing.T) {
	s, api := newServer(t)
	s.setRevision("r1")
	for name, store := range map[string]string{"pg-0": "old", "pg-1": "new"} {
		s.addPod(name, "", "r1")
		s.setMetadata(name, map[string]any{"annotations": map[string]any{storeAnnotation: store}})
	}
	if err := api.checkStore(t.Context(), "pg-0", "new"); !errors.Is(err, ErrOutdatedPod) {
		t.Errorf("a restart in the old pod: %v", err)
	}
	if err := api.checkStore(t.Context(), "pg-1", "new"); err == nil || errors.Is(err, ErrOutdatedPod) {
		t.Errorf("a new pod beside an old one: %v", err)
	}
	delete(s.objects, "/api/v1/namespaces/db/pods/pg-0")
	if err := api.checkStore(t.Context(), "pg-1", "new"); err != nil {
		t.Errorf("without the old pod: %v", err)
	}
	s.down = true
	if api.checkStore(t.Context(), "pg-1", "new") == nil {
		t.Error("the store was accepted unchecked")
	}
}

func TestCheckStore_RefusesTheNewDefaultScopeBesideAPodOfTheFirstChart(t *testing.T) {
	s, api := newServer(t)
	s.setRevision("r1")
	s.addPod("pg-0", "", "r1")
	s.setMetadata("pg-0", map[string]any{"labels": map[string]any{clusterLabel: "pg"}})
	for store, refused := range map[string]bool{"etcd/db.pg": true, "etcd/db-pg": false, "kubernetes/shop": false} {
		if err := api.checkStore(t.Context(), "pg-1", store); (err != nil) != refused {
			t.Errorf("%s: got %v", store, err)
		}
	}
}

func TestPlanLeave(t *testing.T) {
	const strict, async = `{"synchronous_mode": "quorum", "synchronous_mode_strict": true}`, `{}`
	for _, tt := range []struct {
		name, config, voters, self, staying string
		successor                           string
		needed                              bool
	}{
		{"a member that stays", strict, "b,c", "a", "a", "", false},
		{"the leader is removed", strict, "b,c", "a", "c", "c", true},
		{"the successor is no voter yet", strict, "b", "a", "c", "", true},
		{"the last standby in strict mode", strict, "b,c", "b", "a", "", true},
		{"another standby stays", strict, "b,c", "b", "a c", "", false},
		{"strict mode has ended", async, "", "b", "a", "", false},
		{"the only voter would keep the leader waiting", strict, "b", "b", "c", "", false},
		{"the leader, while the member that stays restarts", async, "", "a", "d", "", true},
		{"a standby, while the member that stays restarts", strict, "b,c", "b", "d", "", true},
		{"shutdown of the leader", strict, "b,c", "a", "", "", false},
		{"shutdown of a standby", strict, "b,c", "b", "", "", false},
		{"maintenance mode", `{"pause": true}`, "", "a", "b", "", false},
	} {
		keys := map[string]string{dcs.KeyConfig: tt.config, dcs.KeyLeader: "a"}
		if tt.voters != "" {
			keys[dcs.KeySync] = `{"leader": "a", "quorum": 0, "sync_standby": "` + tt.voters + `"}`
		}
		for name, role := range map[string]string{"a": "primary", "b": "replica", "c": "replica"} {
			keys[dcs.PrefixMembers+name] = `{"role": "` + role + `", "state": "running", "replication_state": "streaming",
				"api_url": "http://` + name + `/patroni"}`
		}
		var snapshot dcs.Snapshot
		for _, key := range slices.Sorted(maps.Keys(keys)) {
			snapshot.KVs = append(snapshot.KVs, dcs.KV{Key: key, Value: []byte(keys[key]), ModRevision: 1, Lease: 1})
		}
		state := cluster.Decode(snapshot, "s")
		successor, needed := planLeave(state, tt.self, strings.Fields(tt.staying))
		if successor != tt.successor || needed != tt.needed {
			t.Errorf("%s: got %q, %t", tt.name, successor, needed)
		}
	}
}

func TestLeaveServices_OnlyIfThePodTerminates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, api := newServer(t)
		api.pod = "pg-0"
		s.addPod("pg-0", "primary", "r1")
		start := time.Now()
		if err := api.LeaveServices(t.Context(), "role"); err != nil || s.roles() != "pg-0=primary" {
			t.Errorf("a restart of the container: %v, %s", err, s.roles())
		}
		s.setMetadata("pg-0", map[string]any{"deletionTimestamp": "2030-01-01T00:00:00Z"})
		s.setRevision("r1")
		s.addPod("pg-1", "replica", "r1")
		time.AfterFunc(time.Second, func() {
			if got := s.roles(); got != "pg-0=primary pg-1=replica" {
				t.Errorf("before the successor has the label: %s", got)
			}
			s.addPod("pg-1", "primary", "r1")
		})
		err := api.LeaveServices(t.Context(), "role")
		waited := time.Since(start)
		if err != nil || s.roles() != "pg-0= pg-1=primary" || waited < time.Second+routeDelay || waited >= successorTimeout {
			t.Errorf("a deletion: %v, %s after %v", err, s.roles(), waited)
		}
	})
}

// The leader's pod would otherwise be replaced while only members that are leaving can take over.
func TestRollingUpdate_WaitsForScaleDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, api := newServer(t)
		s.setRevision("r2")
		merge(s.objects["/apis/apps/v1/namespaces/db/statefulsets/pg"], map[string]any{
			"spec": map[string]any{"replicas": 2}, "status": map[string]any{"replicas": 3},
		})
		s.addPod("pg-0", "replica", "r2")
		s.addPod("pg-1", "primary", "r1")
		s.addPod("pg-4", "replica", "r1")
		s.setMetadata("pg-4", map[string]any{"deletionTimestamp": "2030-01-01T00:00:00Z"})
		c := &fakeCluster{self: "pg-1"}
		c.setLeader("pg-1", "pg-0", "pg-4")
		run(t, api, c)
		time.Sleep(3 * leaderSyncInterval)
		if got := s.roles(); got != "pg-0=replica pg-1=primary pg-4=replica" {
			t.Errorf("the pods are %s", got)
		}
	})
}

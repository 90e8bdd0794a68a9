package kube

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/kube/kubeclient"
	"github.com/pgha/pgha/internal/feature/kube/kubetest"
)

type fakeCluster struct {
	mu      sync.Mutex
	leader  string
	self    string
	members []Member
}

func (f *fakeCluster) Leads() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.leader == f.self
}

// Changed reports a possible change periodically, because the tests set the fields directly.
func (f *fakeCluster) Changed() (<-chan struct{}, bool) {
	changed := make(chan struct{})
	time.AfterFunc(rolePollInterval, func() { close(changed) })
	return changed, false
}

func (f *fakeCluster) Members(context.Context) ([]Member, bool, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.members), false, nil
}

func (f *fakeCluster) setLeader(name string, serving ...string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.leader, f.members = name, []Member{{Name: name, IsLeader: true}}
	for _, s := range serving {
		f.members = append(f.members, Member{Name: s, IsRunningStandby: true})
	}
}

// run starts the Controller of pg-1 and stops it when the test ends.
func run(t *testing.T, client *kubeclient.Client, c Cluster) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		NewController(client, "pg-1", Labels{"role", "primary", "replica"}, c, zap.NewNop()).Run(ctx)
	}()
	t.Cleanup(func() { cancel(); <-done })
}

// A failed primary cannot remove its own label, so Services would keep routing clients to it.
func TestRoleLabels_NewLeaderUnlabelsOldPrimary(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, client := kubetest.New()
		s.SetRevision("r1")
		s.AddPod("pg-0", "primary", "r1")
		s.AddPod("pg-1", "replica", "r1")
		s.AddPod("pg-2", "replica", "r1")
		c := &fakeCluster{self: "pg-1"}
		c.setLeader("pg-0", "pg-1", "pg-2")
		run(t, client, c)
		time.Sleep(time.Second)
		if got := s.Roles(); got != "pg-0=primary pg-1=replica pg-2=replica" {
			t.Fatalf("a standby changed the labels: %s", got)
		}
		c.setLeader("pg-1", "pg-2")
		time.Sleep(2 * rolePollInterval)
		if got, want := s.Roles(), "pg-0= pg-1=primary pg-2=replica"; got != want {
			t.Errorf("after the failover: %s, want %s", got, want)
		}
		// The labels catch up after an API server outage.
		s.Lock()
		s.Down = true
		s.Unlock()
		c.setLeader("pg-1", "pg-0", "pg-2")
		time.Sleep(time.Minute)
		s.Lock()
		s.Down = false
		s.Unlock()
		time.Sleep(leaderSyncInterval)
		if got, want := s.Roles(), "pg-0=replica pg-1=primary pg-2=replica"; got != want {
			t.Errorf("after the outage: %s, want %s", got, want)
		}
	})
}

// A scale-down that removes the primary promotes a member whose list of pods is outdated.
func TestRollingUpdate_ContinuesAfterLeaderWasScaledAway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, client := kubetest.New()
		s.SetRevision("r2")
		s.AddPod("pg-0", "replica", "r1")
		s.AddPod("pg-1", "replica", "r2")
		c := &fakeCluster{self: "pg-1"}
		c.setLeader("pg-2", "pg-0", "pg-1")
		run(t, client, c)
		synctest.Wait()
		s.Lock()
		kubetest.Merge(s.Objects["/apis/apps/v1/namespaces/db/statefulsets/pg"], map[string]any{"spec": map[string]any{"replicas": 2}})
		s.Denied = "pg-2"
		s.Unlock()
		c.setLeader("pg-1", "pg-0")
		time.Sleep(3 * leaderSyncInterval)
		if got, want := s.Roles(), "pg-1=primary"; got != want {
			t.Errorf("the pods are %s, want %s after the deletion of the outdated pg-0", got, want)
		}
	})
}

func TestRollingUpdate_ReplacesLeaderLast(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, client := kubetest.New()
		s.SetRevision("r2")
		for _, name := range []string{"pg-0", "pg-1", "pg-2"} {
			s.AddPod(name, "", "r1")
		}
		c := &fakeCluster{self: "pg-1"}
		c.setLeader("pg-1", "pg-0", "pg-2")
		run(t, client, c)
		var deleted []string
		for range 3 {
			time.Sleep(3 * leaderSyncInterval)
			s.Lock()
			deleted = slices.Clone(s.Deleted)
			s.Unlock()
			s.AddPod(deleted[len(deleted)-1], "", "r2")
		}
		if got := strings.Join(deleted, " "); got != "pg-2 pg-0 pg-1" {
			t.Errorf("replaced %s, want the standbys one at a time and the leader last", got)
		}
	})
}

func TestRollingUpdate_RunningMembersWaitForEtcd(t *testing.T) {
	for _, tt := range []struct {
		name, outdated               string
		observed, updated, available int
		deleted                      bool
	}{
		{"standby, stale status", "pg-0", 1, 3, 3, false},
		{"standby, an etcd pod is outdated", "pg-0", 2, 2, 3, false},
		{"standby, an etcd pod is starting", "pg-0", 2, 3, 2, false},
		{"standby, all are available", "pg-0", 2, 3, 3, true},
		{"leader, an etcd pod is outdated", "pg-1", 2, 2, 3, false},
		{"leader, an etcd pod is starting", "pg-1", 2, 3, 2, false},
		{"leader, all are available", "pg-1", 2, 3, 3, true},
		{"member that is down", "pg-2", 2, 1, 2, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			s, client := kubetest.New()
			const sets = "/apis/apps/v1/namespaces/db/statefulsets/"
			s.SetRevision("r2")
			kubetest.Merge(s.Objects[sets+"pg"], map[string]any{"metadata": map[string]any{"annotations": map[string]any{kubeclient.EtcdAnnotation: "etcd"}}})
			s.Objects[sets+"etcd"] = map[string]any{
				"metadata": map[string]any{"generation": 2}, "spec": map[string]any{"replicas": 3},
				"status": map[string]any{
					"observedGeneration": tt.observed, "updatedReplicas": tt.updated, "availableReplicas": tt.available,
				},
			}
			for _, name := range []string{"pg-0", "pg-1", "pg-2"} {
				s.AddPod(name, "", "r2")
			}
			s.AddPod(tt.outdated, "", "r1")
			c := &fakeCluster{self: "pg-1"}
			if c.setLeader("pg-1", "pg-0", "pg-2"); tt.outdated == "pg-2" {
				c.setLeader("pg-1", "pg-0")
			}
			run(t, client, c)
			time.Sleep(3 * leaderSyncInterval)
			s.Lock()
			defer s.Unlock()
			if slices.Contains(s.Deleted, tt.outdated) != tt.deleted {
				t.Errorf("%s: deleted %q", tt.name, s.Deleted)
			}
		})
	}
}

// problemList is a problem.Reporter with a single source.
type problemList []problem.Problem

func (l *problemList) Set(_ string, problems ...problem.Problem) { *l = problems }
func (l *problemList) Clear(string)                              { *l = nil }

func TestNextToReplace(t *testing.T) {
	newPod := func(name, revision string) kubeclient.Pod {
		p := kubeclient.Pod{Observed: true, Revision: "new"}
		p.Metadata.Name, p.Metadata.UID, p.Metadata.Labels = name, "uid", map[string]string{kubeclient.RevisionLabel: revision}
		return p
	}
	terminating := newPod("b", "old")
	terminating.Metadata.DeletionTimestamp = new(metav1.Now())
	lead, b, c := Member{Name: "a", IsLeader: true}, Member{Name: "b", IsRunningStandby: true}, Member{Name: "c", IsRunningStandby: true}
	for _, tt := range []struct {
		name    string
		pods    []kubeclient.Pod
		members []Member
		want    string
	}{
		{"all new", []kubeclient.Pod{newPod("a", "new"), newPod("b", "new")}, []Member{lead, b}, ""},
		{"a standby before the leader", []kubeclient.Pod{newPod("a", "old"), newPod("b", "old")}, []Member{lead, b}, "b"},
		{"the leader last", []kubeclient.Pod{newPod("a", "old"), newPod("b", "new")}, []Member{lead, b}, "a"},
		{"a single member", []kubeclient.Pod{newPod("a", "old")}, []Member{lead}, "a"},
		{"one is terminating", []kubeclient.Pod{newPod("a", "old"), terminating, newPod("c", "old")}, []Member{lead, b, c}, ""},
		{"one is missing", []kubeclient.Pod{newPod("a", "old"), {}, newPod("c", "old")}, []Member{lead, c}, ""},
		{"an updated member is starting", []kubeclient.Pod{newPod("a", "old"), newPod("b", "new"), newPod("c", "old")}, []Member{lead, c}, ""},
		{"an outdated member is down", []kubeclient.Pod{newPod("a", "old"), newPod("b", "old"), newPod("c", "old")}, []Member{lead, c}, "b"},
		{"an outdated member is cloning", []kubeclient.Pod{newPod("a", "old"), newPod("b", "old"), newPod("c", "old")}, []Member{lead, {Name: "b", IsCloning: true}, c}, ""},
	} {
		if got := nextToReplace(tt.pods, tt.members); got != tt.want {
			t.Errorf("%s: %q, want %q", tt.name, got, tt.want)
		}
	}
}

func TestEvent_PublishedOnlyForPersistentProblems(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, client := kubetest.New()
		s.AddPod("pg-1", "", "r1")
		var mu sync.Mutex
		problems := []problem.Problem{{Summary: "the disk is full"}}
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() {
			defer close(done)
			publishProblems(ctx, client, feature.Env{Log: zap.NewNop()}, "pg-1", func() []problem.Problem { mu.Lock(); defer mu.Unlock(); return slices.Clone(problems) })
		}()
		published := func() string { s.Lock(); defer s.Unlock(); return strings.Join(s.Events, ", ") }
		time.Sleep(eventDelay / 2)
		if got := published(); got != "" {
			t.Errorf("published immediately: %s", got)
		}
		mu.Lock()
		problems = append(problems, problem.Problem{Summary: "a brief problem"})
		mu.Unlock()
		time.Sleep(2 * time.Second)
		mu.Lock()
		problems = append(problems[:1], problem.New(problem.DeclaredConfigNotApplied, "a ConfigMap is on its way"))
		mu.Unlock()
		time.Sleep(90 * time.Second)
		mu.Lock()
		problems = problems[:1]
		mu.Unlock()
		time.Sleep(10 * time.Minute)
		if got := published(); got != "the disk is full" {
			t.Errorf("Events: %q", got)
		}
		time.Sleep(eventRepeatInterval)
		if got := published(); got != "the disk is full, the disk is full" {
			t.Errorf("Events after the repeat interval: %q", got)
		}
		cancel()
		<-done
	})
}

package kube

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/feature"
)

// apiServer fakes the parts of the Kubernetes API that this package uses. `make kube` tests with a real cluster.
type apiServer struct {
	mu      sync.Mutex
	objects map[string]map[string]any // by path
	version int
	down    bool
	denied  string // the name of an object that the Role does not include
	events  []string
	deleted []string
}

func (s *apiServer) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.down {
		return nil, fmt.Errorf("connection refused")
	}
	s.serve(w, r)
	return w.Result(), nil
}

func (s *apiServer) serve(w http.ResponseWriter, r *http.Request) {
	var body map[string]any
	if r.Body != nil {
		_ = json.NewDecoder(r.Body).Decode(&body)
	}
	object := s.objects[r.URL.Path]
	fail := func(code int, message string) {
		w.WriteHeader(code)
		_ = json.NewEncoder(w).Encode(map[string]any{"message": message})
	}
	if object == nil && r.Header.Get("Content-Type") == contentApply {
		object = map[string]any{}
		s.objects[r.URL.Path] = object
	}
	switch {
	case r.Method == http.MethodPost:
		if reason := validateEvent(body); reason != "" {
			fail(http.StatusUnprocessableEntity, reason)
			return
		}
		s.events = append(s.events, body["message"].(string))
		return
	case filepath.Base(r.URL.Path) == s.denied:
		fail(http.StatusForbidden, r.URL.Path+" is forbidden")
		return
	case object == nil:
		fail(http.StatusNotFound, r.URL.Path+" not found")
		return
	case r.Method == http.MethodDelete:
		delete(s.objects, r.URL.Path)
		s.deleted = append(s.deleted, filepath.Base(r.URL.Path))
		return
	case r.Method == http.MethodPatch:
		meta, _ := body["metadata"].(map[string]any)
		if v, ok := meta["resourceVersion"]; ok && v != object["metadata"].(map[string]any)["resourceVersion"] {
			fail(http.StatusConflict, "the object has been modified")
			return
		}
		merge(object, body)
		s.version++
		object["metadata"].(map[string]any)["resourceVersion"] = fmt.Sprint(s.version)
	}
	_ = json.NewEncoder(w).Encode(object)
}

var generateNamePattern = regexp.MustCompile(`^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*-?$`)

// validateEvent returns the reason for which a real API server would reject an Event, or "".
func validateEvent(body map[string]any) string {
	meta, _ := body["metadata"].(map[string]any)
	note, _ := body["message"].(string)
	if name, _ := meta["generateName"].(string); !generateNamePattern.MatchString(name) {
		return "metadata.generateName: " + name
	}
	if note == "" || len(note) > 1024 {
		return fmt.Sprintf("message: %d bytes", len(note))
	}
	for _, field := range []string{"eventTime", "type", "reason", "action", "reportingComponent", "reportingInstance"} {
		if v, _ := body[field].(string); v == "" || len(v) > 128 {
			return field + ": " + v
		}
	}
	return ""
}

// merge applies a JSON merge patch, in which null removes a key.
func merge(into, change map[string]any) {
	for k, v := range change {
		inner, isMap := v.(map[string]any)
		have, _ := into[k].(map[string]any)
		switch {
		case v == nil:
			delete(into, k)
		case isMap && have != nil:
			merge(have, inner)
		default:
			into[k] = v
		}
	}
}

func (s *apiServer) addPod(name, role, revision string) {
	labels := map[string]any{revisionLabel: revision}
	if role != "" {
		labels["role"] = role
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.objects["/api/v1/namespaces/db/pods/"+name] = map[string]any{"metadata": map[string]any{"name": name, "uid": "uid-" + name, "labels": labels}}
}

// roles returns the role labels of all pods.
func (s *apiServer) roles() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	var out []string
	for path, o := range s.objects {
		if strings.Contains(path, "/pods/") {
			role, _ := o["metadata"].(map[string]any)["labels"].(map[string]any)["role"].(string)
			out = append(out, filepath.Base(path)+"="+role)
		}
	}
	slices.Sort(out)
	return strings.Join(out, " ")
}

func (s *apiServer) setRevision(revision string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.objects["/apis/apps/v1/namespaces/db/statefulsets/pg"] = map[string]any{
		"metadata": map[string]any{"generation": 2}, "spec": map[string]any{"replicas": 3},
		"status": map[string]any{"observedGeneration": 2, "updateRevision": revision},
	}
}

func newServer(t *testing.T) (*apiServer, *Client) {
	t.Helper()
	s := &apiServer{objects: map[string]map[string]any{}}
	return s, &Client{base: "https://api", namespace: "db", http: &http.Client{Transport: s}}
}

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
func run(t *testing.T, api *Client, c Cluster) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		NewController(api, "pg-1", Labels{"role", "primary", "replica"}, c, zap.NewNop()).Run(ctx)
	}()
	t.Cleanup(func() { cancel(); <-done })
}

// A failed primary cannot remove its own label, so Services would keep routing clients to it.
func TestRoleLabels_NewLeaderUnlabelsOldPrimary(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, api := newServer(t)
		s.setRevision("r1")
		s.addPod("pg-0", "primary", "r1")
		s.addPod("pg-1", "replica", "r1")
		s.addPod("pg-2", "replica", "r1")
		c := &fakeCluster{self: "pg-1"}
		c.setLeader("pg-0", "pg-1", "pg-2")
		run(t, api, c)
		time.Sleep(time.Second)
		if got := s.roles(); got != "pg-0=primary pg-1=replica pg-2=replica" {
			t.Fatalf("a standby changed the labels: %s", got)
		}
		c.setLeader("pg-1", "pg-2")
		time.Sleep(2 * rolePollInterval)
		if got, want := s.roles(), "pg-0= pg-1=primary pg-2=replica"; got != want {
			t.Errorf("after the failover: %s, want %s", got, want)
		}
		// The labels catch up after an API server outage.
		s.mu.Lock()
		s.down = true
		s.mu.Unlock()
		c.setLeader("pg-1", "pg-0", "pg-2")
		time.Sleep(time.Minute)
		s.mu.Lock()
		s.down = false
		s.mu.Unlock()
		time.Sleep(leaderSyncInterval)
		if got, want := s.roles(), "pg-0=replica pg-1=primary pg-2=replica"; got != want {
			t.Errorf("after the outage: %s, want %s", got, want)
		}
	})
}

// A scale-down that removes the primary promotes a member whose list of pods is outdated.
func TestRollingUpdate_ContinuesAfterLeaderWasScaledAway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, api := newServer(t)
		s.setRevision("r2")
		s.addPod("pg-0", "replica", "r1")
		s.addPod("pg-1", "replica", "r2")
		c := &fakeCluster{self: "pg-1"}
		c.setLeader("pg-2", "pg-0", "pg-1")
		run(t, api, c)
		synctest.Wait()
		s.mu.Lock()
		merge(s.objects["/apis/apps/v1/namespaces/db/statefulsets/pg"], map[string]any{"spec": map[string]any{"replicas": 2}})
		s.denied = "pg-2"
		s.mu.Unlock()
		c.setLeader("pg-1", "pg-0")
		time.Sleep(3 * leaderSyncInterval)
		if got, want := s.roles(), "pg-1=primary"; got != want {
			t.Errorf("the pods are %s, want %s after the deletion of the outdated pg-0", got, want)
		}
	})
}

func TestRollingUpdate_ReplacesLeaderLast(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, api := newServer(t)
		s.setRevision("r2")
		for _, name := range []string{"pg-0", "pg-1", "pg-2"} {
			s.addPod(name, "", "r1")
		}
		c := &fakeCluster{self: "pg-1"}
		c.setLeader("pg-1", "pg-0", "pg-2")
		run(t, api, c)
		var deleted []string
		for range 3 {
			time.Sleep(3 * leaderSyncInterval)
			s.mu.Lock()
			deleted = slices.Clone(s.deleted)
			s.mu.Unlock()
			s.addPod(deleted[len(deleted)-1], "", "r2")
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
			s, api := newServer(t)
			const sets = "/apis/apps/v1/namespaces/db/statefulsets/"
			s.setRevision("r2")
			merge(s.objects[sets+"pg"], map[string]any{"metadata": map[string]any{"annotations": map[string]any{etcdAnnotation: "etcd"}}})
			s.objects[sets+"etcd"] = map[string]any{
				"metadata": map[string]any{"generation": 2}, "spec": map[string]any{"replicas": 3},
				"status": map[string]any{
					"observedGeneration": tt.observed, "updatedReplicas": tt.updated, "availableReplicas": tt.available,
				},
			}
			for _, name := range []string{"pg-0", "pg-1", "pg-2"} {
				s.addPod(name, "", "r2")
			}
			s.addPod(tt.outdated, "", "r1")
			c := &fakeCluster{self: "pg-1"}
			if c.setLeader("pg-1", "pg-0", "pg-2"); tt.outdated == "pg-2" {
				c.setLeader("pg-1", "pg-0")
			}
			run(t, api, c)
			time.Sleep(3 * leaderSyncInterval)
			s.mu.Lock()
			defer s.mu.Unlock()
			if slices.Contains(s.deleted, tt.outdated) != tt.deleted {
				t.Errorf("%s: deleted %q", tt.name, s.deleted)
			}
		})
	}
}

// problemList is a problem.Reporter with a single source.
type problemList []problem.Problem

func (l *problemList) Set(_ string, problems ...problem.Problem) { *l = problems }
func (l *problemList) Clear(string)                              { *l = nil }

func TestNextToReplace(t *testing.T) {
	newPod := func(name, revision string) pod {
		p := pod{observed: true, revision: "new"}
		p.Metadata.Name, p.Metadata.UID, p.Metadata.Labels = name, name, map[string]string{revisionLabel: revision}
		return p
	}
	terminating := newPod("b", "old")
	terminating.Metadata.DeletionTimestamp = "now"
	lead, b, c := Member{Name: "a", IsLeader: true}, Member{Name: "b", IsRunningStandby: true}, Member{Name: "c", IsRunningStandby: true}
	for _, tt := range []struct {
		name    string
		pods    []pod
		members []Member
		want    string
	}{
		{"all new", []pod{newPod("a", "new"), newPod("b", "new")}, []Member{lead, b}, ""},
		{"a standby before the leader", []pod{newPod("a", "old"), newPod("b", "old")}, []Member{lead, b}, "b"},
		{"the leader last", []pod{newPod("a", "old"), newPod("b", "new")}, []Member{lead, b}, "a"},
		{"a single member", []pod{newPod("a", "old")}, []Member{lead}, "a"},
		{"one is terminating", []pod{newPod("a", "old"), terminating, newPod("c", "old")}, []Member{lead, b, c}, ""},
		{"one is missing", []pod{newPod("a", "old"), {}, newPod("c", "old")}, []Member{lead, c}, ""},
		{"an updated member is starting", []pod{newPod("a", "old"), newPod("b", "new"), newPod("c", "old")}, []Member{lead, c}, ""},
		{"an outdated member is down", []pod{newPod("a", "old"), newPod("b", "old"), newPod("c", "old")}, []Member{lead, c}, "b"},
		{"an outdated member is cloning", []pod{newPod("a", "old"), newPod("b", "old"), newPod("c", "old")}, []Member{lead, {Name: "b", IsCloning: true}, c}, ""},
	} {
		if got := nextToReplace(tt.pods, tt.members); got != tt.want {
			t.Errorf("%s: %q, want %q", tt.name, got, tt.want)
		}
	}
}

func TestEvent_TruncatesAtCharacterBoundary(t *testing.T) {
	s, api := newServer(t)
	s.addPod("pg-1", "", "r1")
	for _, prefix := range []string{"", "a", "ab"} {
		if err := api.CreateEvent(t.Context(), "pg-1", ReasonProblem, prefix+strings.Repeat("€", maxMessageBytes)); err != nil {
			t.Error(err)
		}
	}
	for _, note := range s.events {
		if strings.Contains(note, "\uFFFD") || !strings.HasSuffix(note, "€...") {
			t.Errorf("the Event ends with %q", note[len(note)-9:])
		}
	}
}

func TestEvent_PublishedOnlyForPersistentProblems(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, api := newServer(t)
		s.addPod("pg-1", "", "r1")
		var mu sync.Mutex
		problems := []problem.Problem{{Summary: "the disk is full"}}
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() {
			defer close(done)
			api.PublishProblems(ctx, feature.Env{Log: zap.NewNop()}, "pg-1", func() []problem.Problem { mu.Lock(); defer mu.Unlock(); return slices.Clone(problems) })
		}()
		published := func() string { s.mu.Lock(); defer s.mu.Unlock(); return strings.Join(s.events, ", ") }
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

package kube

import (
	"errors"
	"testing"

	"github.com/pgha/pgha/internal/feature/kube/kubeclient"
	"github.com/pgha/pgha/internal/feature/kube/kubetest"
)

func TestCheckTemplate_RefusesOnlyWhatWouldStopOrSplitTheCluster(t *testing.T) {
	leader := map[string]string{storeAnnotation: "etcd/a", kubeclient.VersionAnnotation: "17", imageAnnotation: "17"}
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

func TestCheckStore_RefusesWhileAPodHasAnotherStore(t *testing.T) {
	s, client := kubetest.New()
	s.SetRevision("r1")
	for name, store := range map[string]string{"pg-0": "old", "pg-1": "new"} {
		s.AddPod(name, "", "r1")
		s.SetMetadata(name, map[string]any{"annotations": map[string]any{storeAnnotation: store}})
	}
	if err := checkStore(t.Context(), client, "pg-0", "new"); !errors.Is(err, ErrOutdatedPod) {
		t.Errorf("a restart in the old pod: %v", err)
	}
	if err := checkStore(t.Context(), client, "pg-1", "new"); err == nil || errors.Is(err, ErrOutdatedPod) {
		t.Errorf("a new pod beside an old one: %v", err)
	}
	delete(s.Objects, "/api/v1/namespaces/db/pods/pg-0")
	if err := checkStore(t.Context(), client, "pg-1", "new"); err != nil {
		t.Errorf("without the old pod: %v", err)
	}
	s.Down = true
	if checkStore(t.Context(), client, "pg-1", "new") == nil {
		t.Error("the store was accepted unchecked")
	}
}

func TestCheckStore_RefusesTheNewDefaultScopeBesideAPodOfTheFirstChart(t *testing.T) {
	s, client := kubetest.New()
	s.SetRevision("r1")
	s.AddPod("pg-0", "", "r1")
	s.SetMetadata("pg-0", map[string]any{"labels": map[string]any{kubeclient.ClusterLabel: "pg"}})
	for store, refused := range map[string]bool{"etcd/db.pg": true, "etcd/db-pg": false, "kubernetes/shop": false} {
		if err := checkStore(t.Context(), client, "pg-1", store); (err != nil) != refused {
			t.Errorf("%s: got %v", store, err)
		}
	}
}

package kubeclient_test

import (
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/feature/kube/kubeclient"
	"github.com/pgha/pgha/internal/feature/kube/kubetest"
)

func TestEvent_TruncatesAtCharacterBoundary(t *testing.T) {
	s, api := kubetest.New()
	s.AddPod("pg-1", "", "r1")
	for _, prefix := range []string{"", "a", "ab"} {
		if err := api.CreateEvent(t.Context(), "pg-1", kubeclient.ReasonProblem, prefix+strings.Repeat("€", 1024)); err != nil {
			t.Error(err)
		}
	}
	for _, note := range s.Events {
		if strings.Contains(note, "\uFFFD") || !strings.HasSuffix(note, "€...") {
			t.Errorf("the Event ends with %q", note[len(note)-9:])
		}
	}
}

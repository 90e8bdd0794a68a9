//go:build bench

package operator

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/util/wait"
	"sigs.k8s.io/controller-runtime/pkg/client"
)

// TestBench_Reaction prints the time from a change until the running operator has applied its consequence.
func TestBench_Reaction(t *testing.T) {
	const runs = 5
	f := newFixture(t)
	config := f.installWithRoles(f.namespace)
	f.create("{" + threePods + "}")
	f.runMembers()
	f.serve(config)
	service := f.applied("Service pg-pgha")
	memory := func(run int) string { return fmt.Sprintf("%dMi", 1100+run) }
	for _, event := range []struct {
		name   string
		change func(run int) error
		done   func(run int) bool
	}{
		{
			"a deleted Service is restored",
			func(int) error { return f.api.Delete(t.Context(), service) },
			func(int) bool { return f.api.Get(t.Context(), client.ObjectKeyFromObject(service), service) == nil },
		},
		{
			"a changed spec reaches the StatefulSet",
			func(run int) error { return f.patchAs("", "spec: {resources: {limits: {memory: "+memory(run)+"}}}") },
			func(run int) bool {
				return f.members().Spec.Template.Spec.Containers[0].Resources.Limits.Memory().String() == memory(run)
			},
		},
	} {
		var took []time.Duration
		for run := range runs {
			began := time.Now()
			f.must(event.change(run))
			f.must(wait.PollUntilContextTimeout(t.Context(), 10*time.Millisecond, waitTimeout, true,
				func(context.Context) (bool, error) { return event.done(run), nil }))
			took = append(took, time.Since(began).Round(time.Millisecond))
		}
		slices.Sort(took)
		t.Logf("%s: median %s, worst %s", event.name, took[runs/2], took[runs-1])
	}
}

package operator

import (
	"encoding/json"
	"fmt"
	"runtime"
	"runtime/debug"
	"sort"
	"strings"
	"sync"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/api/meta"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
)

// items joins n copies of format, in which # stands for the number of the copy.
func items(n int, format string) string {
	list := make([]string, n)
	for i := range list {
		list[i] = strings.ReplaceAll(format, "#", fmt.Sprint(i))
	}
	return strings.Join(list, ",")
}

func manySets(more string) string {
	return `{"instances":[` + items(20, `{"name":"s#","replicas":0}`) + "]," + more + "}"
}

// longSecurityContext returns a spec whose string of n bytes is copied to 315 containers.
func longSecurityContext(n int) string {
	return manySets(`"sidecars":[` + items(10, `{"name":"c#"}`) + `],` +
		`"containerSecurityContext":{"seLinuxOptions":{"level":"` + strings.Repeat("x", n) + `"}}`)
}

func TestLimits_LargeSpecsAreRefused(t *testing.T) {
	for reason, spec := range map[string]string{
		"spec.containerSecurityContext: has a size of 97 KiB": longSecurityContext(100_000),
		"but the operator allows 256 KiB":                     `{"podAnnotations":{"a":"` + strings.Repeat("x", 300_000) + `"}}`,
		"spec.settings: is nested":                            `{"settings":` + strings.Repeat(`{"a":`, 30) + "1" + strings.Repeat("}", 31),
		"spec: produces objects":                              `{"commonLabels":{` + items(4000, `"l#":""`) + "}}",
	} {
		f := newFixture(t)
		f.wantStalled(f.create(`{"deletionPolicy":"Orphan"}`), "")
		f.wantStalled(f.patch(`{"spec":`+spec+"}"), reason)
		f.delete()
		f.members() // the deletionPolicy of a refused spec applies too
	}
}

// Each worker gets the largest spec of one shape that passes checkSize. The operator's container has 256 MiB.
func TestLimits_BoundTheMemory(t *testing.T) {
	const allowed = 128 << 20
	defer debug.SetGCPercent(debug.SetGCPercent(100))
	largest := func(shape func(n int) string) string {
		return shape(sort.Search(maxSpecWeight, func(n int) bool {
			// The API server adds the default of replicas.
			text, c := `{"replicas":3,`+shape(n)[1:], &cluster{}
			c.weight = weight(text)
			return json.Unmarshal([]byte(text), &c.values) != nil || checkSize(c) != nil
		}) - 1)
	}
	for name, spec := range map[string]string{
		"long string": largest(longSecurityContext),
		"tolerations": largest(func(n int) string { return manySets(`"tolerations":[` + items(n, `{"key":"k"}`) + "]") }),
		"labels":      largest(func(n int) string { return `{"commonLabels":{` + items(n, `"l#":""`) + "}}" }),
		"sidecars":    largest(func(n int) string { return `{"sidecars":[` + items(n, `{"name":"c#"}`) + "]}" }),
		"variables":   largest(func(n int) string { return `{"env":[` + items(n, `{"name":"V#"}`) + "]}" }),
		"roles": largest(func(n int) string {
			return `{"roleSecrets":{"name":"` + strings.Repeat("{role}", 21) + `"},"roles":[` +
				items(n, `{"name":"`+strings.Repeat("r", 58)+`#","password":"generate"}`) + "]}"
		}),
		"far above the limit": `{"affinity":{"a":[` + items(60_000, `{"a":0}`) + "]}}",
	} {
		t.Run(name, func(t *testing.T) {
			var all []*fixture
			for range workers {
				f := newFixture(t)
				resource := f.resource("{}")
				resource.Object["spec"] = json.RawMessage(spec)
				f.must(f.api.Create(t.Context(), resource))
				if all = append(all, f); f != all[0] {
					f.operator = all[0].operator
				}
			}
			peak := peakHeap(func() {
				var running sync.WaitGroup
				for _, f := range all {
					running.Go(func() {
						request := ctrl.Request{NamespacedName: client.ObjectKey{Namespace: f.namespace, Name: "pg"}}
						if _, err := f.operator.Reconcile(t.Context(), request); err != nil {
							t.Error(err)
						}
					})
				}
				running.Wait()
			})
			stalled := meta.FindStatusCondition(all[0].reconcile().Conditions, conditionStalled)
			t.Logf("%d kB, %d MiB of heap; %s %.150s", len(spec)/1000, peak>>20, stalled.Reason, stalled.Message)
			if strings.Contains(stalled.Message, ": has a size of") != (weight(spec) > maxSpecWeight) {
				t.Error("the spec did not get as far as intended")
			}
			if peak > allowed {
				t.Errorf("the heap reached %d MiB", peak>>20)
			}
		})
	}
}

// peakHeap returns the largest size of the heap, including garbage, while work runs.
func peakHeap(work func()) (peak uint64) {
	runtime.GC()
	done := make(chan struct{})
	go func() {
		defer close(done)
		work()
	}()
	for tick := time.Tick(10 * time.Millisecond); ; {
		var stats runtime.MemStats
		runtime.ReadMemStats(&stats)
		peak = max(peak, stats.HeapInuse)
		select {
		case <-done:
			return peak
		case <-tick:
		}
	}
}

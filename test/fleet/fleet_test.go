package main

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/memory"
)

// The benchmark's "no false failover" means something only if the fakes can fail over and the meter counts it.
func TestMeasure_CountsFailovers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		began := time.Now()
		server := memory.NewServer(func() time.Duration { return time.Since(began) })
		var stores []*memory.Store
		f := &fleet{log: zap.NewNop(), open: func(g *group) (dcs.Store, error) {
			stores = append(stores, server.Store(g.basePath()))
			return stores[len(stores)-1], nil
		}}
		if err := f.grow(ctx, 1); err != nil {
			t.Fatal(err)
		}
		// partition cuts the links of some members to the store for longer than the ttl.
		partition := func(cut ...*memory.Store) phase {
			p, err := f.measure(ctx, "", func(*phase) error {
				for _, s := range cut {
					s.SetFaults(memory.Faults{Partition: true})
					defer s.SetFaults(memory.Faults{})
				}
				for range 60 {
					time.Sleep(time.Second) // on the fake clock
					server.Expire()
				}
				return nil
			})
			if err != nil {
				t.Fatal(err)
			}
			return p
		}
		if p := partition(); p.Renewals == 0 || p.Failed+int(p.Demotions+p.Failovers) > 0 {
			t.Errorf("without a fault: %+v", p)
		}
		if p := partition(stores...); p.Failed == 0 || p.Demotions+p.Failovers > 0 {
			t.Errorf("in failsafe mode: %+v", p)
		}
		primary := f.groups[0].nodes[0]
		primary.withFacts(func() { primary.Policy.FailsafeMode = false })
		if p := partition(stores[0]); p.Failed == 0 || p.Demotions != 1 || p.Failovers != 1 {
			t.Errorf("with a primary that cannot reach the store: %+v", p)
		}
	})
}

func TestPublish_NamesTheSaturationAndTheSizeThatMetTheTarget(t *testing.T) {
	r := &result{Met: 20}
	if err := r.ramp(options{step: 10, most: 100}, func(size int) (phase, error) {
		p := phase{Clusters: size, Idle: &rates{}, Busy: &rates{Writes: 1.5}}
		if len(r.Phases) == 1 || size >= 40 { // a single overloaded phase does not end the growth
			p.Failed = 1
		}
		r.Phases = append(r.Phases, p)
		return p, nil
	}); err != nil || !strings.Contains(r.text(), "saturates between 30 and 40 clusters") {
		t.Fatalf("got error %v and:%s", err, r.text())
	}
	root := t.TempDir()
	path := filepath.Join(root, "docs", "development", "benchmarks.md")
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		t.Fatal(err)
	}
	page, err := os.ReadFile("../../docs/development/benchmarks.md")
	if err == nil {
		err = os.WriteFile(path, page, 0o600)
	}
	if err == nil {
		err = r.publish(root)
	}
	if err == nil {
		page, err = os.ReadFile(path)
	}
	if err != nil || !strings.Contains(string(page), "**20 clusters**") || !strings.Contains(string(page), "| 1.50 |\n") {
		t.Errorf("got error %v and:\n%s", err, page)
	}
}

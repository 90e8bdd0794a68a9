package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/test/cluster"
)

// series holds the use of one resource after each round, on the member that used most.
type series struct {
	Samples []int
	// Baseline is the median of the samples in the first part of the run. The last sample must not exceed Limit.
	Baseline, Limit int
}

func (r *series) last() int { return r.Samples[len(r.Samples)-1] }

// reading is one measurement. It may exceed the baseline by slack, unless the product has a fixed limit for it.
type reading struct{ value, slack, limit int }

// readings maps the name of a resource to its highest reading.
type readings map[string]reading

func (all readings) add(name string, r reading) {
	if r.value >= all[name].value {
		all[name] = r
	}
}

// measure adds a sample to every series.
func (s *runner) measure(ctx context.Context, baseline bool) {
	var all readings
	err := s.eventually(ctx, s.o.heal, func(ctx context.Context) error {
		all = readings{}
		errs := []error{all.addStore(ctx, s.c)}
		for _, m := range s.c.Members {
			errs = append(errs, all.addMember(ctx, m), all.addStateDir(m.StateDir()))
		}
		return errors.Join(errs...)
	})
	if err != nil {
		s.violation(ctx, "could not measure the resources: %v", err)
		return
	}
	for name, now := range all {
		if s.soak.Resources[name] == nil {
			s.soak.Resources[name] = &series{}
		}
		r := s.soak.Resources[name]
		if r.Samples = append(r.Samples, now.value); baseline || len(r.Samples) == 1 {
			r.Baseline = slices.Sorted(slices.Values(r.Samples))[len(r.Samples)/2]
		}
		if r.Limit = now.limit; r.Limit == 0 {
			r.Limit = r.Baseline + now.slack
		}
	}
}

// checkGrowth reports the resources that do not return to their limits, while the clients keep writing.
func (s *runner) checkGrowth(ctx context.Context) error {
	grown := slices.Sorted(maps.Keys(s.soak.Resources))
	_ = s.eventually(ctx, s.o.heal, func(ctx context.Context) error { // grown has the result
		s.measure(ctx, false)
		grown = slices.DeleteFunc(grown, func(name string) bool { return s.soak.Resources[name].last() <= s.soak.Resources[name].Limit })
		if len(grown) > 0 {
			return errors.New("above the limit")
		}
		return nil
	})
	for _, name := range grown {
		r := s.soak.Resources[name]
		s.violation(ctx, "%s grew from %d to %d\n%v", name, r.Baseline, r.last(), r.Samples)
	}
	return ctx.Err()
}

func (all readings) addMember(ctx context.Context, m *cluster.Member) error {
	pooler, err := m.Pooler.Processes()
	if err := errors.Join(err, all.addProcesses("pooler and proxy", pooler)); err != nil {
		return err
	}
	count := len(pooler)
	for name, kinds := range map[string]cluster.Kind{"agent": cluster.Agent, "helpers": cluster.Fencers | cluster.StandIn | cluster.Helper} {
		found, err := m.Processes(kinds)
		found = slices.DeleteFunc(found, func(p cluster.Process) bool {
			return slices.ContainsFunc(pooler, func(other cluster.Process) bool { return other.PID == p.PID })
		})
		if err := errors.Join(err, all.addProcesses(name, found)); err != nil {
			return err
		}
		count += len(found)
	}
	all.add("processes except PostgreSQL", reading{value: count})
	servers, err := m.Processes(cluster.Server)
	if err != nil {
		return err
	}
	all.add("processes of PostgreSQL", reading{value: len(servers), slack: 10}) // pools and I/O workers vary
	response, err := m.HTTP(ctx, http.MethodGet, "/metrics", nil)
	if err != nil {
		return err
	}
	goroutines, err := numberAfter(response.Body, "\npgha_goroutines ")
	all.add("agent: goroutines", reading{value: goroutines, slack: 15})
	return err
}

// addProcesses adds the totals of a group of processes. Memory excludes the pages of the programs' files.
func (all readings) addProcesses(name string, group []cluster.Process) error {
	memory, files := 0, 0
	for _, p := range group {
		status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.PID)) // numberAfter then fails
		kib, err := numberAfter(string(status), "\nRssAnon:")
		open, listErr := os.ReadDir(fmt.Sprintf("/proc/%d/fd", p.PID))
		if err := errors.Join(err, listErr); err != nil && p.Alive() {
			return err
		}
		memory, files = memory+kib, files+len(open)
	}
	all.add(name+": memory in KiB", reading{value: memory, slack: 10 << 10})
	all.add(name+": file descriptors", reading{value: files, slack: 10})
	return nil
}

func numberAfter(text, label string) (n int, err error) {
	_, rest, _ := strings.Cut(text, label)
	if _, err := fmt.Sscan(rest, &n); err != nil {
		return 0, fmt.Errorf("could not read %s: %w", strings.TrimSpace(label), err)
	}
	return n, nil
}

func (all readings) addStore(ctx context.Context, c *cluster.Cluster) error {
	values, err := c.Values(ctx)
	keys, size, operations := 0, 0, 0
	for key, value := range values {
		switch {
		case strings.HasPrefix(key, dcs.PrefixOperation):
			operations++
		case key == string(history.Key):
			all.add("store: bytes of the history", reading{value: len(value), limit: history.MaxBytes})
		case key == dcs.KeyHistory: // as in Patroni, it has one entry for each timeline
		default:
			keys, size = keys+1, size+len(value)
		}
	}
	// Old records are deleted when an operation starts, so those that were running then come on top.
	all.add("store: operations", reading{value: operations, limit: feature.Retained + 4})
	// Some keys appear at the first vote of a member, or the first use of a feature.
	all.add("store: other keys", reading{value: keys, slack: 10})
	all.add("store: other bytes", reading{value: size, slack: 12 << 10})
	return err
}

func (all readings) addStateDir(dir string) error {
	files, size, logs := 0, 0, 0
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := d.Info()
		switch {
		case err != nil:
			return err
		case d.Name() == "preserved":
			entries, _ := os.ReadDir(path) // a directory that was just removed is empty
			all.add("state directory: preserved data", reading{value: len(entries), limit: 2})
			return fs.SkipDir
		case d.IsDir() && filepath.Base(filepath.Dir(path)) == "credentials":
			files++ // the first rotation of a role's password adds a dozen files at once
			return fs.SkipDir
		case strings.HasPrefix(d.Name(), "postgres.log"):
			logs += int(info.Size())
		case !d.IsDir():
			files, size = files+1, size+int(info.Size())
		}
		return nil
	})
	all.add("state directory: server log in KiB", reading{value: logs >> 10, limit: 128 << 10}) // two files of 64 MiB
	all.add("state directory: other files", reading{value: files, slack: 20})
	all.add("state directory: other KiB", reading{value: size >> 10, slack: 1 << 10})
	return err
}

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pgha/pgha/test/benchreport"
)

// series holds the runs of one contender, from all invocations with the same key.
type series struct {
	Versions []string `json:"versions"`
	Runs     []impact `json:"runs"`
	// Failures describes the runs that did not complete. The next invocation repeats them, but they stay in the report.
	Failures []string `json:"failures"`
	// Unsafe is set if a run, complete or not, lost a row or had two writers.
	Unsafe bool `json:"unsafe"`

	contender, path string
}

func (s *series) of(row disturbance) []impact {
	return slices.DeleteFunc(slices.Clone(s.Runs), func(i impact) bool { return i.Row != row.name })
}

// task is a run that is missing.
type task struct {
	series *series
	row    disturbance
}

// campaign adds the missing runs of the disturbances, on several clusters at a time.
type campaign struct {
	o       options
	started time.Time

	mu     sync.Mutex
	all    []*series
	queue  []task
	failed []error
}

// parseDisturbances returns the rows in a list of names, or all rows for an empty list.
func parseDisturbances(list string) (rows []disturbance, err error) {
	all := disturbances()
	if list == "" {
		return all, nil
	}
	var names []string
	for _, row := range all {
		names = append(names, row.name)
	}
	for name := range strings.SplitSeq(list, ",") {
		i := slices.Index(names, name)
		if i < 0 {
			return nil, fmt.Errorf("flag -rows: unknown disturbance %q; use %s", name, strings.Join(names, ", "))
		}
		rows = append(rows, all[i])
	}
	return rows, nil
}

// runDisturbances measures the selected rows, and publishes the results once all rows of both contenders are complete.
func runDisturbances(ctx context.Context, root string, o options) error {
	c := &campaign{o: o, started: time.Now()}
	if err := c.load(root); err != nil {
		return err
	}
	c.plan()
	c.progress("%d runs to go", len(c.queue))
	if !o.trial && len(c.queue) > 0 {
		if err := benchreport.WaitIdle(ctx); err != nil {
			return err
		}
	}
	var workers sync.WaitGroup
	for range o.jobs {
		workers.Go(func() {
			for ctx.Err() == nil {
				first, ok := c.take(func(task) bool { return true })
				if !ok {
					return
				}
				c.useCluster(ctx, first)
			}
		})
	}
	workers.Wait()
	fmt.Print(c.report(benchreport.Table.Text))
	if c.all[0].Unsafe {
		return errors.New("pgha has lost acknowledged rows or had two writers")
	}
	if err := errors.Join(append(c.failed, ctx.Err())...); err != nil || o.trial || !o.publish {
		return err
	}
	if !c.complete() {
		c.progress("nothing is published until both programs have %d runs of each row", o.runs)
		return nil
	}
	c.progress("updating the documents")
	return c.publish(root)
}

// load reads the earlier runs, pgha's first. Those of Patroni outlast a change of pgha, unless it concerns init.
func (c *campaign) load(root string) error {
	programs, err := c.o.programs()
	if err != nil {
		return err
	}
	found, err := versions(programs)
	if err != nil {
		return err
	}
	for _, name := range []string{pgha, patroni} {
		if programs[name] == "" {
			continue
		}
		sources := append(measuredSources(), "deploy/systemd")
		if name == patroni {
			sources = []string{"internal/command/setup", "internal/hostfile", "internal/profile", "test/bench", "test/cluster"}
		}
		key, err := sourcesKey(os.DirFS(root), sources,
			found[1:], runtime.Version(), benchreport.Machine(), os.TempDir(), c.o.trial)
		if err != nil {
			return err
		}
		s := &series{Versions: found, contender: name}
		s.path = filepath.Join(root, "dist", "bench", "disturbances-"+name+"-"+key+".json")
		if err := benchreport.Load(s.path, s); err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
		c.progress("%s has %d runs", s.path, len(s.Runs))
		c.all = append(c.all, s)
	}
	return nil
}

// plan queues the missing runs round by round, so that an interrupted benchmark has covered the rows evenly.
func (c *campaign) plan() {
	var following, heavy []task
	for round := range c.o.runs {
		for _, row := range c.o.disturbances {
			for _, s := range c.all {
				switch {
				case len(s.of(row)) > round, c.o.only != "" && !strings.EqualFold(c.o.only, s.contender):
				case row.follows != "":
					following = append(following, task{s, row})
				case row.heavy:
					heavy = append(heavy, task{s, row})
				default:
					c.queue = append(c.queue, task{s, row})
				}
			}
		}
	}
	c.queue = slices.Concat(c.queue, following, heavy)
}

// take removes the first suitable task from the queue, unless the budget is used up.
func (c *campaign) take(suitable func(task) bool) (task, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	i := slices.IndexFunc(c.queue, suitable)
	if i < 0 || c.o.budget > 0 && time.Since(c.started) > c.o.budget {
		return task{}, false
	}
	t := c.queue[i]
	c.queue = slices.Delete(c.queue, i, i+1)
	return t, true
}

// useCluster runs tasks on a new cluster for as long as next finds one.
func (c *campaign) useCluster(ctx context.Context, t task) {
	contender := t.series.contender
	var rows []string
	d, err := deploy(ctx, contender, c.o, layout{hosts: 3})
	if err != nil {
		c.record(ctx, t, impact{}, fmt.Errorf("could not set up the cluster: %w", err))
	}
	keepLogs := c.o.keep
	for more := err == nil; more; {
		rows = append(rows, t.row.name)
		var out impact
		out, err = d.measure(ctx, t.row)
		c.record(ctx, t, out, err)
		harmed := t.row.brief && !out.harmless() && contender == pgha
		keepLogs = keepLogs || harmed || out.Lost+out.Overlaps > 0
		if err != nil {
			break
		}
		t, more = c.next(ctx, d, t, out)
	}
	if d == nil {
		return
	}
	if keepLogs = keepLogs || err != nil && ctx.Err() == nil; keepLogs {
		c.progress("the logs of %s for %s are kept in %s", contender, strings.Join(rows, ", "), d.Dir)
	}
	if err := d.close(keepLogs); err != nil {
		c.progress("could not remove the cluster in %s: %v", d.Dir, err)
	}
}

// next takes a task whose result cannot depend on the run that has just ended on the cluster. An automatic failover
// makes pgha more patient for a while, so only Patroni's clusters are used again after one.
func (c *campaign) next(ctx context.Context, d *deployment, done task, out impact) (task, bool) {
	if done.row.planned || out.harmless() {
		if t, ok := c.take(func(t task) bool { return t.series == done.series && t.row.follows == done.row.name }); ok {
			t.row.prepare = nil
			return t, true
		}
	}
	unchanged := done.row.brief && out.harmless()
	if done.row.permanent || done.series.contender == pgha && !unchanged {
		return task{}, false
	}
	if err := d.restore(ctx); err != nil {
		c.progress("%s, %s: could not use the cluster again: %v", done.row.name, done.series.contender, err)
		return task{}, false
	}
	return c.take(func(t task) bool { return t.series == done.series && !t.row.heavy })
}

// record saves a run or its failure. An interrupted run is neither.
func (c *campaign) record(ctx context.Context, t task, out impact, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := t.series
	s.Unsafe = s.Unsafe || out.Lost+out.Overlaps > 0
	switch {
	case ctx.Err() != nil:
	case err != nil:
		err = fmt.Errorf("%s, %s: %w", t.row.name, s.contender, err)
		reason, _, _ := strings.Cut(err.Error(), "\n")
		s.Failures = append(s.Failures, reason)
		c.failed = append(c.failed, errors.New(reason))
		c.progress("run failed: %v", err)
	default:
		out.Jobs = c.o.jobs
		s.Runs = append(s.Runs, out)
		c.progress("%s, %s: %s", t.row.name, s.contender, out)
	}
	c.failed = append(c.failed, benchreport.Save(s.path, s))
}

func (c *campaign) progress(format string, args ...any) { progress(c.started, format, args...) }

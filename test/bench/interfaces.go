package main

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/test/benchreport"
	"github.com/pgha/pgha/test/cluster"
)

const (
	// A read is repeated up to readRuns times, until it has taken readBudget. In a healthy cluster it runs at least
	// three times, so that the median is not that of empty caches.
	readRuns   = 9
	readBudget = 400 * time.Millisecond
	// downFor is how long a host has been off when the first call begins.
	downFor = 8 * time.Second
)

// timing is one cell of the table. failed is set if a run returned an error.
type timing struct {
	median time.Duration
	failed bool
}

type cellKey struct {
	line, contender string
	in              situations
}

// survey times the interfaces of both contenders, and measures their idle cost.
type survey struct {
	o        options
	started  time.Time
	versions []string
	idle     []hostCost

	// mu is held while a call is timed, so that one cluster can recover from a change while the other is measured.
	mu       sync.Mutex
	cells    map[cellKey]timing
	failures []error
}

// runInterfaces measures, and publishes unless the run is a trial or incomplete. A call that fails does not prevent
// that, but is marked in the table and returned as an error.
func runInterfaces(ctx context.Context, root string, o options) error {
	programs, err := o.programs()
	if err != nil {
		return err
	}
	s := &survey{o: o, started: time.Now(), cells: map[cellKey]timing{}}
	if s.versions, err = versions(programs); err != nil {
		return err
	}
	if !o.trial {
		if err := benchreport.WaitIdle(ctx); err != nil {
			return err
		}
	}
	var smallErr error
	if !o.largeOnly {
		smallErr = s.withSites(ctx, sizeOf(1, 3), s.measureSmall)
	}
	if o.factor > 0 && ctx.Err() == nil {
		err = s.withSites(ctx, sizeOf(o.factor, o.members), s.measureLarge)
	}
	fmt.Printf("%s\n%s\n%s\n", s.table(calls()).Text(), idleCostTable(s.idle).Text(), s.provenance())
	if err = errors.Join(smallErr, err); err == nil && o.publish && !o.trial {
		s.progress("updating the documents")
		err = s.publish(root)
	}
	return errors.Join(append(s.failures, err)...)
}

// withSites sets up a cluster of each contender, calls use, and removes them.
func (s *survey) withSites(ctx context.Context, z size, use func(context.Context, []*site) error) (err error) {
	var sites []*site
	for _, name := range []string{pgha, patroni} {
		if s.o.only == "" || strings.EqualFold(s.o.only, name) {
			sites = append(sites, &site{contender: name, size: z})
		}
	}
	defer func() {
		keep := s.o.keep || (err != nil || len(s.failures) > 0) && ctx.Err() == nil
		for _, t := range sites {
			if t.deployment == nil {
				continue
			}
			if keep {
				s.progress("the logs of %s are kept in %s", t.contender, t.Dir)
			}
			err = errors.Join(err, t.close(keep))
		}
	}()
	if err := onSites(ctx, sites, func(t *site, ctx context.Context) error { return t.open(ctx, s.o) }); err != nil {
		return err
	}
	s.progress("the clusters of %d members are running", z.members)
	return use(ctx, sites)
}

// onSites calls do for all sites concurrently, until one fails.
func onSites(ctx context.Context, sites []*site, do func(*site, context.Context) error) error {
	g, ctx := errgroup.WithContext(ctx)
	for _, t := range sites {
		g.Go(func() error {
			if err := do(t, ctx); err != nil {
				return fmt.Errorf("%s: %w", t.contender, err)
			}
			return nil
		})
	}
	return g.Wait()
}

func (s *survey) measureSmall(ctx context.Context, sites []*site) (err error) {
	if s.o.idle > 0 {
		if s.idle, err = measureHosts(ctx, sites, s.o.idle); err != nil {
			return err
		}
		s.progress("the idle cost is measured")
	}
	if err := s.fillAndTime(ctx, sites, small); err != nil {
		return err
	}
	if err := onSites(ctx, sites, (*site).settle); err != nil {
		return err
	}
	err = onSites(ctx, sites, func(t *site, ctx context.Context) error { return loseStandby(ctx, t.deployment) })
	if err := errors.Join(err, wait.For(ctx, downFor)); err != nil {
		return err
	}
	return s.timeAll(ctx, sites, hostDown)
}

func (s *survey) measureLarge(ctx context.Context, sites []*site) error {
	return s.fillAndTime(ctx, sites, large)
}

func (s *survey) fillAndTime(ctx context.Context, sites []*site, in situations) error {
	if err := onSites(ctx, sites, (*site).fill); err != nil {
		return err
	}
	s.progress("the clusters have %s", sites[0].size)
	return s.timeAll(ctx, sites, in)
}

func (s *survey) timeAll(ctx context.Context, sites []*site, in situations) error {
	return onSites(ctx, sites, func(t *site, ctx context.Context) error {
		for _, c := range calls() {
			if c.situationsOf(t.contender)&in == 0 || !s.o.calls.MatchString(c.line) {
				continue
			}
			if err := s.timeCall(ctx, t, c, in); err != nil {
				return fmt.Errorf("before %s: %w", c.line, err)
			}
		}
		return nil
	})
}

func (c call) situationsOf(contender string) situations {
	if contender == patroni {
		return c.patroni
	}
	return c.pgha
}

// timeCall fills one cell. It returns an error only if the cluster has become unusable.
func (s *survey) timeCall(ctx context.Context, t *site, c call, in situations) error {
	runs, least, budget := readRuns, 3, readBudget
	if in == hostDown {
		least, budget = 1, 4*readBudget
	}
	if c.changes > 0 {
		runs = c.changes
		if t.contender == patroni && in != small {
			runs = 1
		}
		least = runs
	}
	var took []time.Duration
	var total time.Duration
	var failure error
	for len(took) < runs && failure == nil && (len(took) < least || total < budget) {
		if c.changes > 0 {
			if err := t.settle(ctx); err != nil {
				return err
			}
		}
		s.mu.Lock()
		began := time.Now()
		_, failure = t.perform(ctx, c)
		d := time.Since(began)
		s.mu.Unlock()
		took, total = append(took, d), total+d
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.cells[cellKey{c.line, t.contender, in}] = timing{cluster.Median(took), failure != nil}
	if failure != nil {
		s.progress("%s, %s: %v", c.line, t.contender, failure)
		if in != hostDown { // there, a command may rightly report the missing host with its exit status
			s.failures = append(s.failures, fmt.Errorf("%s has failed with %s", c.line, t.contender))
		}
	} else if slices.Max(took) > time.Second {
		s.progress("%s, %s: %v", c.line, t.contender, took)
	}
	return ctx.Err()
}

func (s *survey) progress(format string, args ...any) { progress(s.started, format, args...) }

// parseCalls returns the filter of -rows. An empty pattern selects all calls.
func parseCalls(pattern string) (*regexp.Regexp, error) {
	filter, err := regexp.Compile(pattern)
	if err != nil {
		return nil, fmt.Errorf("flag -rows: %w", err)
	}
	if !slices.ContainsFunc(calls(), func(c call) bool { return filter.MatchString(c.line) }) {
		return nil, fmt.Errorf("flag -rows: no command or route matches %q", strings.TrimSpace(pattern))
	}
	return filter, nil
}

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pgha/pgha/test/benchreport"
)

// attempts limits how often one invocation starts the clusters of a setup. A failed run makes them unusable.
const attempts = 3

var errBudget = errors.New("the next round would exceed -budget")

// session adds the missing measurements to a result, and saves it after each.
type session struct {
	*result
	o        options
	programs map[string]string
	path     string
	started  time.Time
}

// measure runs one setup after the other, so that only the clusters being compared use the machine.
func (s *session) measure(ctx context.Context) error {
	var errs []error
	seen := map[setup]bool{}
	for _, first := range s.Rows {
		shared := setupFor(pgha, first)
		if seen[shared] {
			continue
		}
		seen[shared] = true
		rows := slices.DeleteFunc(slices.Clone(s.Rows), func(r row) bool { return setupFor(pgha, r) != shared })
		failures := len(s.Failures)
		err := s.measureRows(ctx, rows)
		if err != nil && len(s.Failures) == failures || ctx.Err() != nil { // only a failed run is specific to a setup
			return err
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// measureRows completes rows that share a setup.
func (s *session) measureRows(ctx context.Context, rows []row) (err error) {
	for range attempts {
		next, due := s.next(rows, s.o.runs)
		if !due {
			break
		}
		if !s.fits(s.duration(next)) {
			return errBudget
		}
		failures := len(s.Failures)
		err = s.withClusters(ctx, s.setups(next), func(all []*bench) error { return s.rounds(ctx, rows, all) })
		if len(s.Failures) == failures || s.o.trial {
			break
		}
	}
	return err
}

// fits reports whether work of the given duration would end within the budget.
func (s *session) fits(d time.Duration) bool {
	return s.o.budget == 0 || time.Since(s.started)+d <= s.o.budget
}

// setups returns the setup of each contender for a row.
func (s *session) setups(r row) (all []setup) {
	for _, name := range []string{pgha, before, patroni} {
		if s.programs[name] != "" {
			all = append(all, setupFor(name, r))
		}
	}
	return all
}

// withClusters starts a cluster for each setup, calls use when all are ready, and removes them.
func (s *session) withClusters(ctx context.Context, setups []setup, use func([]*bench) error) (err error) {
	if !s.o.trial {
		if err := benchreport.WaitIdle(ctx); err != nil {
			return err
		}
	}
	var all []*bench
	defer func() {
		for _, b := range all {
			if b.c.Options.KeepDir = b.failed && ctx.Err() == nil; b.c.Options.KeepDir {
				s.progress("logs are kept in %s", b.c.Dir)
			}
			err = errors.Join(err, b.c.Close())
		}
	}()
	for _, setup := range setups {
		b, err := setup.start(ctx, s.o, s.programs[setup.contender])
		if b != nil {
			all = append(all, b)
		}
		if err != nil {
			return fmt.Errorf("could not start %s: %w", setup.contender, err)
		}
	}
	if err := each(ctx, all, (*bench).prepare); err != nil {
		return err
	}
	s.progress("%d clusters are running", len(all))
	return use(all)
}

// each calls do for all clusters concurrently.
func each(ctx context.Context, all []*bench, do func(*bench, context.Context) error) error {
	var g errgroup.Group
	for _, b := range all {
		g.Go(func() error {
			err := do(b, ctx)
			b.failed = err != nil
			return err
		})
	}
	return g.Wait()
}

// rounds adds rounds until every row has enough, or a run fails.
func (s *session) rounds(ctx context.Context, rows []row, all []*bench) error {
	if rows[0].Busy {
		if err := s.calibrate(ctx, all); err != nil {
			return err
		}
	}
	for {
		r, due := s.next(rows, s.o.runs)
		if !due {
			return nil
		}
		if !s.fits(s.duration(r)) {
			return errBudget
		}
		err := s.round(ctx, r, all, (*bench).once)
		if err := errors.Join(err, benchreport.Save(s.path, s.result)); err != nil {
			return err
		}
	}
}

// round runs a row once on each cluster, in an order that rotates. It records all runs or none, so that the contenders
// are always measured at the same time. It also records a failure, unless the benchmark was interrupted.
func (s *session) round(
	ctx context.Context, r row, all []*bench, once func(*bench, context.Context, fault, int) (outcome, error),
) error {
	number, began, runs := len(s.runs(r, pgha)), time.Now(), map[string]outcome{}
	for i := range all {
		b := all[(number+i)%len(all)]
		out, err := once(b, ctx, faultNamed(r.Fault), number)
		unsafe := b.contender == pgha && out.violation(r.Mode) != nil
		if unsafe {
			err = out.violation(r.Mode)
		} else if ctx.Err() != nil {
			return ctx.Err()
		}
		if err != nil {
			reason, _, _ := strings.Cut(err.Error(), "\n")
			f := failure{Row: r, Contender: b.contender, Reason: reason, Unsafe: unsafe}
			b.failed, s.Failures = true, append(s.Failures, f)
			s.progress("%s, %s: run failed: %v", r, b.contender, err)
			return errors.New(f.String())
		}
		runs[b.contender] = out
		s.progress("round %d/%d, %s, %s: direct %s s, HAProxy %s s",
			number+1, s.o.runs, r, b.contender, seconds(out.Direct), seconds(out.Proxy))
	}
	s.Rounds = append(s.Rounds, round{Row: r, At: began.UTC(), Took: time.Since(began), Runs: runs})
	return nil
}

func (s *session) progress(format string, args ...any) { progress(s.started, format, args...) }

func progress(started time.Time, format string, args ...any) {
	fmt.Fprintf(os.Stderr, "%4.0f s  %s\n", time.Since(started).Seconds(), fmt.Sprintf(format, args...))
}

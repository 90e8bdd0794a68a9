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
)

// measure starts all clusters, measures them while they are idle, and then injects the faults.
func (r *result) measure(ctx context.Context, o options) (err error) {
	programs, err := o.programs()
	if err != nil {
		return err
	}
	var all []*bench
	defer func() {
		for _, b := range all {
			if b.c.Options.KeepDir = b.failed; b.failed {
				fmt.Fprintln(os.Stderr, "bench: logs are kept in", b.c.Dir)
			}
			err = errors.Join(err, b.c.Close())
		}
	}()
	for _, row := range o.rows {
		for _, name := range []string{pgha, before, patroni} {
			if programs[name] == "" {
				continue
			}
			s := setupFor(name, row)
			i := slices.IndexFunc(all, func(b *bench) bool { return b.setup == s })
			if i < 0 {
				b, err := s.start(ctx, o, programs[name])
				if b != nil {
					i, all = len(all), append(all, b)
				}
				if err != nil {
					return fmt.Errorf("could not start %s: %w", name, err)
				}
			}
			r.Outages = append(r.Outages, &series{Contender: name, Row: row, bench: all[i]})
		}
	}
	r.Versions = versions(programs, all[0].c.Options)
	if err := each(ctx, all, (*bench).prepare); err != nil {
		return err
	}
	r.progress("%d clusters are running", len(all))
	if o.idle > 0 {
		if r.Idle, err = measureIdle(ctx, all, o.idle); err != nil {
			return err
		}
		r.progress("measured the idle clusters")
	}
	if err := each(ctx, all, (*bench).tune); err != nil {
		return err
	}
	if o.busy {
		if err := r.calibrate(ctx, all); err != nil {
			return err
		}
	}
	r.rounds(ctx, o)
	return ctx.Err()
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

// rounds runs every series once per round, so that the contenders alternate and see the same load on the machine. A
// cluster in which a run has failed is not used again.
func (r *result) rounds(ctx context.Context, o options) {
	for round := range o.runs {
		due := slices.DeleteFunc(slices.Clone(r.Outages), func(s *series) bool {
			return round >= o.slowRuns && s.Contender == patroni && faultNamed(s.Row.Fault).expires
		})
		var expected time.Duration
		for _, s := range due {
			expected += s.took
		}
		if round > 0 && o.budget > 0 && time.Since(r.Started)+expected > o.budget {
			r.progress("stopping after %d rounds: the next one would exceed -budget", round)
			return
		}
		for _, s := range due {
			if s.bench.failed || ctx.Err() != nil {
				continue
			}
			began := time.Now()
			if err := s.bench.once(ctx, faultNamed(s.Row.Fault), s); err != nil {
				s.Failure, _, _ = strings.Cut(err.Error(), "\n")
				s.bench.failed = true
				r.progress("%s, %s: run failed: %v", s.Contender, s.Row, err)
				continue
			}
			s.took = time.Since(began)
			r.progress("round %d/%d, %s, %s: direct %d ms, HAProxy %d ms", round+1, o.runs, s.Contender, s.Row,
				s.Direct[round].Milliseconds(), s.Proxy[round].Milliseconds())
		}
	}
}

func (r *result) progress(format string, args ...any) {
	fmt.Fprintf(os.Stderr, "%4.0f s  %s\n", time.Since(r.Started).Seconds(), fmt.Sprintf(format, args...))
}

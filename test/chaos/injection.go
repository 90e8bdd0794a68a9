package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// kind is a type of fault.
type kind struct {
	name   string
	weight int
	// alone excludes a second fault and an operator's request in the same step.
	alone bool
	// needsAll is set if the fault is survivable, or can be verified, only while all members are in service.
	needsAll bool
	// disks is set if the members need block devices of their own.
	disks bool
	// required makes a soak test continue until the fault has happened, and fail if it does not.
	required bool
	// begin injects and verifies the fault, and registers how to revert it. It returns errSkipped if the target is
	// already down.
	begin func(ctx context.Context, sc *injection) error
}

// errSkipped is returned by a second fault whose target is already down.
var errSkipped = errors.New("target unavailable")

// errMissed is returned by a fault that concurrent work has made harmless. It is counted as skipped.
var errMissed = errors.New("the fault had no effect")

// injection is one active fault.
type injection struct {
	s   *runner
	rng *rand.Rand
	// primary is the primary at the start of the step. It may have failed by the time of a second fault.
	primary *cluster.Member
	hold    time.Duration
	// second is set if another fault is already active, or an operation that stops servers.
	second bool
	// jobs are the operations that run beside the fault.
	jobs []*job
	// moves is set if the fault justifies a change of primary. what describes the fault and its target.
	moves bool
	what  string
	undo  []func(ctx context.Context) error
	// replacedTimeline is the timeline of a stalled primary that has been replaced, or zero.
	replacedTimeline int
}

func (sc *injection) undoLater(f func(ctx context.Context) error) { sc.undo = append(sc.undo, f) }

// end reverts the fault in reverse order.
func (sc *injection) end(ctx context.Context) error {
	var errs []error
	for _, f := range slices.Backward(sc.undo) {
		errs = append(errs, f(ctx))
	}
	return errors.Join(errs...)
}

// victim picks a member, the primary with a probability of 0.6, and records it.
func (sc *injection) victim() *cluster.Member {
	m := sc.primary
	if sc.rng.Float64() >= 0.6 {
		others := sc.s.c.Others(sc.primary)
		m = others[sc.rng.IntN(len(others))]
	}
	sc.what = sc.role(m)
	return m
}

func (sc *injection) role(m *cluster.Member) string {
	if m == sc.primary {
		return "primary " + m.Name
	}
	return "standby " + m.Name
}

// toleratedSilence is how long a primary's host may be silent without a failover, with the default timeouts.
const toleratedSilence = 2 * time.Second

// outlasts reports whether the fault lasts long enough to justify a failover.
func (sc *injection) outlasts() bool { return sc.hold > min(sc.s.o.ttl/4, toleratedSilence) }

// synchronous reports whether the members can fail over without waiting for the lease.
func (sc *injection) synchronous() bool { return sc.s.o.mode != cluster.Asynchronous }

// requireRunning returns an error if the member has no such process. For a second fault that is errSkipped.
func (sc *injection) requireRunning(m *cluster.Member, kinds cluster.Kind) error {
	found, err := m.Processes(kinds)
	if err != nil {
		return err
	}
	if len(found) == 0 && sc.second {
		return fmt.Errorf("%w: %s of %s", errSkipped, kinds, m.Name)
	}
	if len(found) == 0 {
		return fmt.Errorf("%s of %s: no such process in a healthy cluster", kinds, m.Name)
	}
	return nil
}

// down kills processes. If the agent is among them, it is restarted when the fault ends, as a supervisor would do.
func (sc *injection) down(ctx context.Context, m *cluster.Member, kinds cluster.Kind) error {
	if err := sc.requireRunning(m, kinds); err != nil {
		return err
	}
	if m.Frozen() {
		return fmt.Errorf("%w: %s is frozen", errSkipped, m.Name)
	}
	if kinds&cluster.Agent != 0 {
		sc.s.expect(m)
		sc.undoLater(func(ctx context.Context) error {
			sc.s.unexpect(m)
			if kinds == cluster.Node {
				return m.PowerOn(ctx)
			}
			return m.Start()
		})
	}
	if kinds&cluster.Server != 0 {
		sc.noteCrash(m)
	}
	return m.Kill9(ctx, kinds)
}

// crash is a crash of a member's server, at a time of the monotonic clock.
type crash struct {
	member string
	at     time.Duration
}

func (sc *injection) noteCrash(m *cluster.Member) {
	if m == sc.primary {
		sc.s.primaryCrashes = append(sc.s.primaryCrashes, crash{m.Name, cluster.Mono()})
	}
}

package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"runtime/debug"
	"slices"
	"syscall"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/etcd"
	"github.com/pgha/pgha/test/benchreport"
	"github.com/pgha/pgha/test/cluster"
)

type options struct {
	step, most              int
	span                    time.Duration
	json, from              string
	publish, trial, verbose bool
}

// result holds all measurements of one invocation.
type result struct {
	Started time.Time `json:"started"`
	Machine string    `json:"machine"`
	Etcd    string    `json:"etcd_version"`
	Command string    `json:"command"`
	Phases  []phase   `json:"phases"`
	// Saturated is the size at which the fleet was overloaded without a fault, or 0 if that was not reached.
	Saturated int `json:"saturated"`
	// Met is the largest size that met the target, or 0.
	Met   int  `json:"met"`
	Trial bool `json:"trial"`
}

func main() {
	o, err := parse()
	if err == nil {
		ctx, cancel := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
		err = run(ctx, o)
		cancel()
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "fleet:", err)
		os.Exit(1)
	}
}

func parse() (o options, err error) {
	flag.IntVar(&o.step, "step", 100, "the first number of clusters, and the smallest increase")
	flag.IntVar(&o.most, "max", 3000, "the largest number of clusters")
	flag.DurationVar(&o.span, "span", 33*time.Second, "duration of each phase; a multiple of 3s, and longer than the ttl")
	flag.BoolVar(&o.trial, "trial", false, "run even beside other work; the results are never published")
	flag.BoolVar(&o.publish, "publish", true, "update docs/development/benchmarks.md")
	flag.StringVar(&o.json, "json", "dist/bench-fleet.json", "write all measurements to this `file`")
	flag.StringVar(&o.from, "from", "", "report the measurements in this JSON `file` instead of measuring")
	flag.BoolVar(&o.verbose, "v", false, "print the log of every member")
	flag.Parse()
	if o.step < 2 || o.step > o.most {
		return o, fmt.Errorf("flag -step: %d: expected 2 to %d, the value of -max", o.step, o.most)
	}
	return o, nil
}

func run(ctx context.Context, o options) (err error) {
	var args []string
	flag.Visit(func(f *flag.Flag) {
		if f.Name == "step" || f.Name == "max" || f.Name == "span" {
			args = append(args, "-"+f.Name, f.Value.String())
		}
	})
	r := &result{
		Started: time.Now().UTC(), Machine: benchreport.Machine(), Command: benchreport.Command("bench NAME=fleet", args), Trial: o.trial,
	}
	if o.from != "" {
		err = benchreport.Load(o.from, r)
	} else {
		err = errors.Join(r.measure(ctx, o), benchreport.Save(o.json, r))
	}
	fmt.Print(r.text())
	if err != nil || !o.publish || r.Trial {
		return err
	}
	root, err := cluster.RepoRoot()
	if err != nil {
		return err
	}
	return r.publish(root)
}

// raiseFileLimit allows the connections of all members: one each, and up to three while etcd members restart.
func raiseFileLimit(clusters int) {
	var limit syscall.Rlimit
	want := uint64(clusters*membersPerCluster*3 + 1000)
	if syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit) == nil && limit.Cur < want &&
		syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: want, Max: want}) != nil {
		fmt.Fprintf(os.Stderr, "fleet: warning: the limit of open files is %d, and %d may be needed; raise it with ulimit -n\n",
			limit.Cur, want)
	}
}

// measure first finds the size that saturates the machine. It then restarts etcd under a new fleet of the largest size
// that had fast renewals, and of smaller ones until one is not disturbed.
func (r *result) measure(ctx context.Context, o options) error {
	raiseFileLimit(o.most)
	// Real agents have separate heaps. Here one collection delays all of them, so collections are made rare.
	debug.SetGCPercent(300)
	err := r.withFleet(ctx, o, func(ctx context.Context, f *fleet, e *cluster.Etcd) error {
		return r.ramp(o, func(size int) (phase, error) {
			r.grow(ctx, f, size)
			return r.record(ctx, f, "no fault", func(p *phase) error { return f.steady(ctx, e, o.span, p) })
		})
	})
	for _, p := range slices.Backward(r.Phases) {
		if err == nil && r.Met == 0 && !p.overloaded() && p.P99 < renewalTarget {
			err = r.withFleet(ctx, o, func(ctx context.Context, f *fleet, e *cluster.Etcd) error {
				r.grow(ctx, f, p.Clusters)
				if len(f.groups) < p.Clusters {
					return nil // try the next smaller size
				}
				return r.restarts(ctx, f, e, o.span)
			})
		}
	}
	return err
}

// ramp measures growing sizes until one is overloaded twice in a row, or does not recover. A single overloaded phase
// can be the result of the growth itself.
func (r *result) ramp(o options, measure func(size int) (phase, error)) error {
	for size := o.step; size <= o.most; size += o.step * max(1, size/o.step/4) {
		p, err := measure(size)
		if err == nil && p.overloaded() && p.Error == "" {
			p, err = measure(size)
		}
		if err != nil {
			return err
		}
		if p.overloaded() {
			r.Saturated = p.Clusters
			break
		}
	}
	return nil
}

// withFleet calls use with a new etcd and an empty fleet, and removes both.
func (r *result) withFleet(ctx context.Context, o options, use func(context.Context, *fleet, *cluster.Etcd) error) (err error) {
	debug.FreeOSMemory() // of the previous fleet
	if !o.trial {
		if err := benchreport.WaitIdle(ctx); err != nil {
			return err
		}
	}
	c, err := cluster.Start(ctx, cluster.Options{ // only a store for the simulated members, which have no TLS
		Scope: "fleet", Etcd: cluster.EtcdSeparate, EtcdMembers: 3, Idle: true, NoTLS: true,
	})
	if err != nil {
		return err
	}
	running, stop := context.WithCancel(ctx)
	f := &fleet{log: zap.NewNop()}
	defer func() { stop(); f.close(); err = errors.Join(err, c.Close()) }()
	endpoints := c.Etcd.Endpoints()
	status, err := c.Etcd.Client().Status(ctx, endpoints[0])
	if err != nil {
		return fmt.Errorf("could not read etcd's version: %w", err)
	}
	r.Etcd = status.Version
	if o.verbose {
		f.log = zap.NewExample()
	}
	f.open = func(g *group) (dcs.Store, error) {
		first := len(g.nodes) // an agent prefers its first endpoint, so this spreads the load
		return etcd.New(etcd.Options{
			Endpoints: slices.Concat(endpoints[first:], endpoints[:first]), Discover: true, BasePath: g.basePath(), Dial: g.dial,
		})
	}
	return use(running, f, c.Etcd)
}

// grow grows the fleet to size. A slow bootstrap ends the growth early, and the next phase shows whether the machine
// was overloaded.
func (r *result) grow(ctx context.Context, f *fleet, size int) {
	if err := f.grow(ctx, size); err != nil {
		r.progress("could not grow the fleet: %v", err)
	}
	r.progress("%d clusters are running", len(f.groups))
	wait.Sleep(ctx, 2*config.DefaultDynamic().LoopWait) // until the new clusters have published their final state
}

// record measures a phase. A fleet that does not recover is a result, not an error.
func (r *result) record(ctx context.Context, f *fleet, name string, during func(*phase) error) (phase, error) {
	p, err := f.measure(ctx, name, during)
	if ctx.Err() != nil || f.outOfFiles.Load() {
		return p, errors.Join(err, ctx.Err())
	}
	r.Phases = append(r.Phases, p)
	r.progress("%d clusters, %s: renewal p99 %s ms, %d failed, %d primaries stopped, %d false failovers",
		p.Clusters, name, milliseconds(p.P99), p.Failed, p.Demotions, p.Failovers)
	return p, nil
}

// restarts restarts etcd's leader and then all of etcd. It sets r.Met if no cluster is disturbed.
func (r *result) restarts(ctx context.Context, f *fleet, e *cluster.Etcd, span time.Duration) error {
	p, err := r.record(ctx, f, "etcd leader restarted", func(*phase) error {
		leader, err := e.Leader(ctx)
		if err != nil {
			return err
		}
		return restart(ctx, e, []*cluster.EtcdMember{leader}, span)
	})
	if err == nil && !p.disturbed() {
		p, err = r.record(ctx, f, "all of etcd restarted", func(*phase) error { return restart(ctx, e, e.Members, span) })
	}
	if err == nil && !p.disturbed() {
		r.Met = p.Clusters
	}
	return err
}

func (r *result) progress(format string, args ...any) {
	fmt.Fprintf(os.Stderr, "%4.0f s  %s\n", time.Since(r.Started).Seconds(), fmt.Sprintf(format, args...))
}

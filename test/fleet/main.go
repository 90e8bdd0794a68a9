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
	"strconv"
	"strings"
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
	sizes            []int
	span, budget     time.Duration
	json, from       string
	publish, verbose bool
}

// result holds all measurements of one invocation.
type result struct {
	Started time.Time `json:"started"`
	Machine string    `json:"machine"`
	Etcd    string    `json:"etcd_version"`
	Command string    `json:"command"`
	Phases  []phase   `json:"phases"`
	// Ended is the reason why the run ended before the largest size was measured.
	Ended string `json:"ended,omitempty"`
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
	sizes := flag.String("sizes", "10,300,600,1000,3000", "numbers of clusters, in ascending order")
	flag.DurationVar(&o.span, "span", 12*time.Second, "duration of each phase; a multiple of 3s, and longer than the ttl of 10s")
	flag.DurationVar(&o.budget, "budget", 0, "start no further size after this total time; 0 is no limit")
	flag.BoolVar(&o.publish, "publish", true, "update docs/performance.md")
	flag.StringVar(&o.json, "json", "dist/bench-fleet.json", "write all measurements to this `file`")
	flag.StringVar(&o.from, "from", "", "report the measurements in this JSON `file` instead of measuring")
	flag.BoolVar(&o.verbose, "v", false, "print the log of every member")
	flag.Parse()
	last := 1
	for text := range strings.SplitSeq(*sizes, ",") {
		size, err := strconv.Atoi(text)
		if err != nil || size <= last {
			return o, fmt.Errorf("flag -sizes: %q: expected a number above %d", text, last)
		}
		o.sizes, last = append(o.sizes, size), size
	}
	return o, nil
}

func run(ctx context.Context, o options) (err error) {
	var args []string
	flag.Visit(func(f *flag.Flag) {
		if f.Name == "sizes" || f.Name == "span" {
			args = append(args, "-"+f.Name, f.Value.String())
		}
	})
	r := &result{Started: time.Now().UTC(), Machine: benchreport.Machine(), Command: benchreport.Command("bench-fleet", args)}
	if o.from != "" {
		err = benchreport.Load(o.from, r)
	} else {
		err = errors.Join(r.measure(ctx, o), benchreport.Save(o.json, r))
	}
	fmt.Print(r.text())
	if err != nil || !o.publish {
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

// measure grows one fleet through all sizes. A size at which the fleet does not recover is a result, not an error.
func (r *result) measure(ctx context.Context, o options) (err error) {
	raiseFileLimit(slices.Max(o.sizes))
	// Real agents have separate heaps. Here one collection delays all of them, so collections are made rare.
	debug.SetGCPercent(300)
	c, err := cluster.Start(ctx, cluster.Options{Scope: "fleet", Etcd: cluster.EtcdSeparate, EtcdMembers: 3, Idle: true})
	if err != nil {
		return err
	}
	running, stop := context.WithCancel(ctx)
	defer func() { stop(); err = errors.Join(err, c.Close()) }()
	endpoints := c.Etcd.Endpoints()
	status, err := c.Etcd.Client().Status(ctx, endpoints[0])
	if err != nil {
		return fmt.Errorf("could not read etcd's version: %w", err)
	}
	r.Etcd = status.Version
	f := &fleet{log: zap.NewNop()}
	if o.verbose {
		f.log = zap.NewExample()
	}
	f.open = func(g *group) (dcs.Store, error) {
		first := len(g.nodes) // an agent prefers its first endpoint, so this spreads the load
		return etcd.New(etcd.Options{
			Endpoints: slices.Concat(endpoints[first:], endpoints[:first]), Discover: true, BasePath: g.basePath(), Dial: g.dial,
		})
	}
	for _, size := range o.sizes {
		if o.budget > 0 && time.Since(r.Started) > o.budget {
			r.Ended = fmt.Sprintf("%d clusters were not measured, because the time limit of the run had passed.", size)
			break
		}
		if err := r.measureSize(running, f, c.Etcd, size, o.span); err != nil {
			if len(r.Phases) == 0 || ctx.Err() != nil {
				return err
			}
			reason, _, _ := strings.Cut(err.Error(), "\n")
			r.Ended = fmt.Sprintf("The run ended at %d clusters: %s.", size, reason)
			break
		}
	}
	return nil
}

func (r *result) measureSize(ctx context.Context, f *fleet, e *cluster.Etcd, size int, span time.Duration) error {
	if err := f.grow(ctx, size); err != nil {
		return fmt.Errorf("could not grow the fleet: %w", err)
	}
	fmt.Fprintf(os.Stderr, "%4.0f s  %d clusters are running\n", time.Since(r.Started).Seconds(), size)
	wait.Sleep(ctx, 2*config.DefaultDynamic().LoopWait) // until the new clusters have published their final state
	for _, step := range []struct {
		name   string
		during func(*phase) error
	}{
		{"no fault", func(p *phase) error { return f.steady(ctx, e, span, p) }},
		{"etcd leader restarted", func(*phase) error {
			leader, err := e.Leader(ctx)
			if err != nil {
				return err
			}
			return restart(ctx, e, []*cluster.EtcdMember{leader}, span)
		}},
		{"all of etcd restarted", func(*phase) error { return restart(ctx, e, e.Members, span) }},
	} {
		p, err := f.measure(ctx, step.name, step.during)
		r.Phases = append(r.Phases, p)
		fmt.Fprintf(os.Stderr, "%4.0f s  %d clusters, %s: renewal p99 %s ms, %d primaries stopped, %d false failovers\n",
			time.Since(r.Started).Seconds(), size, p.Name, milliseconds(p.P99), p.Demotions, p.Failovers)
		if err != nil {
			return err
		}
	}
	return nil
}

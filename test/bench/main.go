package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/pgha/pgha/test/benchreport"
	"github.com/pgha/pgha/test/cluster"
)

// publishedRows are the rows of the published table.
const publishedRows = "switchover/async,switchover/quorum,postmaster/async,postmaster/quorum,node/quorum,node/async/3s"

type options struct {
	runs, slowRuns int
	rows           []row
	idle, budget   time.Duration
	json, from     string
	etcd, hz       int
	tls, stores    bool
	publish, busy  bool
	warmUp         time.Duration
	// patroni is the path of Patroni's executable, and before a directory with another pgha-agent. Both may be empty.
	patroni, before string
}

// row is one measured situation.
type row struct {
	Fault string       `json:"fault"`
	Mode  cluster.Mode `json:"mode"`
	// TTL applies to pgha. Patroni always runs with its minimum.
	TTL time.Duration `json:"ttl_ns"`
}

// result holds all measurements of one invocation.
type result struct {
	Started  time.Time `json:"started"`
	Machine  string    `json:"machine"`
	Versions []string  `json:"versions"`
	Command  string    `json:"command"`
	Rows     []row     `json:"rows"`
	Outages  []*series `json:"outages"`
	Idle     []idle    `json:"idle"`
	// Capacity is pgbench's highest throughput in transactions per second. It is 0 without -busy.
	Capacity int `json:"capacity_tps,omitempty"`
}

func main() {
	o, err := parse()
	if err == nil {
		ctx, cancel := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
		err = run(ctx, o)
		cancel()
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

func parse() (options, error) {
	var o options
	rows := flag.String("rows", publishedRows, "what to measure, as FAULT/MODE[/TTL]; modes: async, any, sync, quorum; faults: "+faultNames())
	flag.IntVar(&o.runs, "n", 5, "runs of each row")
	flag.IntVar(&o.slowRuns, "n-slow", 2, "runs of the rows in which Patroni waits for its lease to expire")
	flag.DurationVar(&o.budget, "budget", 0, "start no further round of runs that would end after this total time; 0 is no limit")
	flag.DurationVar(&o.idle, "idle", time.Minute, "how long to measure idle clusters; 0 skips it")
	flag.StringVar(&o.patroni, "patroni", "/usr/bin/patroni", "Patroni's `executable`; empty measures pgha alone")
	flag.StringVar(&o.before, "before", "", "also measure the pgha-agent in this `directory`; its results are not published")
	flag.BoolVar(&o.publish, "publish", true, "update docs/performance.md and the README, unless -rows, -patroni, -etcd or -hz is set")
	flag.StringVar(&o.json, "json", "dist/bench.json", "write all measurements to this `file`")
	flag.StringVar(&o.from, "from", "", "report the measurements in this JSON `file` instead of measuring")
	flag.IntVar(&o.etcd, "etcd", 1, "number of etcd members, on separate nodes")
	flag.IntVar(&o.hz, "hz", 100, "writes per second of each client")
	flag.BoolVar(&o.tls, "compare-tls", false, "only compare switchover and quorum failover with and without pgha.tls")
	flag.BoolVar(&o.stores, "compare-stores", false, "only compare etcd, the Kubernetes API and ZooKeeper")
	flag.BoolVar(&o.busy, "busy", false, "measure under pgbench; changes the defaults of -rows, -n, -idle and -json")
	flag.DurationVar(&o.warmUp, "warm-up", 10*time.Second, "with -busy, how long pgbench runs before each fault")
	flag.Parse()
	if o.busy {
		*rows, o.runs, o.idle, o.json = busyRows, 2, 0, "dist/bench-busy.json"
		flag.Parse() // explicit flags override these defaults
	}
	flag.Visit(func(f *flag.Flag) { // the documents describe the default method
		o.publish = o.publish && !slices.Contains([]string{"rows", "patroni", "etcd", "hz"}, f.Name)
	})
	for text := range strings.SplitSeq(*rows, ",") {
		r, err := parseRow(text)
		if err != nil {
			return o, fmt.Errorf("flag -rows: %q: %w", text, err)
		}
		o.rows = append(o.rows, r)
	}
	if o.runs < 1 || o.slowRuns < 1 {
		return o, errors.New("flags -n and -n-slow: expected at least 1")
	}
	return o, nil
}

func parseRow(text string) (r row, err error) {
	name, rest, _ := strings.Cut(text, "/")
	mode, ttl, _ := strings.Cut(rest, "/")
	r = row{Fault: name, Mode: cluster.Mode(mode), TTL: defaultTTL}
	if faultNamed(name).name == "" {
		return r, fmt.Errorf("unknown fault; use one of %s", faultNames())
	}
	if ttl != "" {
		if r.TTL, err = time.ParseDuration(ttl); err != nil {
			return r, err
		}
	}
	return r, new(cluster.Options).SetMode(r.Mode)
}

func run(ctx context.Context, o options) error {
	if o.tls {
		return compare(ctx, o, tlsVariants())
	}
	if o.stores {
		return compare(ctx, o, storeVariants())
	}
	r := &result{Started: time.Now().UTC(), Machine: benchreport.Machine(), Rows: o.rows, Command: o.command()}
	var err error
	if o.from != "" {
		err = benchreport.Load(o.from, r)
	} else {
		err = errors.Join(r.measure(ctx, o), benchreport.Save(o.json, r))
	}
	fmt.Print(r.text())
	if err != nil {
		return err
	}
	if o.publish {
		root, err := cluster.RepoRoot()
		if err != nil {
			return err
		}
		publish, files := r.publish, "README.md, docs/performance.md and "+filepath.Join("docs", chartFile)
		if r.Capacity > 0 {
			publish, files = r.publishBusy, "docs/performance.md"
		}
		if err := publish(root); err != nil {
			return err
		}
		fmt.Println("updated", files)
	}
	return r.failures()
}

// command returns the command that repeats the published part of this run.
func (o options) command() string {
	var args []string
	flag.Visit(func(f *flag.Flag) {
		if slices.Contains([]string{"n", "n-slow", "idle", "warm-up"}, f.Name) {
			args = append(args, "-"+f.Name, f.Value.String())
		}
	})
	if o.busy {
		return benchreport.Command("bench NAME=busy", args)
	}
	return benchreport.Command("bench", args)
}

// failures returns an error for each run that did not complete, and for each violation of pgha's guarantees.
func (r *result) failures() error {
	var errs []error
	for _, s := range r.Outages {
		if s.Failure != "" {
			errs = append(errs, fmt.Errorf("%s, %s: %s", s.Contender, s.Row, s.Failure))
		}
		if s.Contender == pgha && (s.Overlaps > 0 || s.Lost > 0 && s.Row.Mode != cluster.Asynchronous) {
			errs = append(errs, fmt.Errorf("%s, %s: %d rows lost, %d overlapping writes", s.Contender, s.Row, s.Lost, s.Overlaps))
		}
	}
	return errors.Join(errs...)
}

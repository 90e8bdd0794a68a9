package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/pgha/pgha/test/benchreport"
	"github.com/pgha/pgha/test/cluster"
)

// publishedRows are the rows of the published table. All have the replication mode and the ttl that init sets up.
const publishedRows = "switchover/quorum,postmaster/quorum,node/quorum,hang/quorum,disk/quorum," +
	"switchover/quorum/busy,node/quorum/busy"

type options struct {
	runs           int
	rows           []row
	idle, budget   time.Duration
	from           string
	etcd, hz       int
	tls, stores    bool
	publish, trial bool
	warmUp         time.Duration
	// patroni is the path of Patroni's executable, and before a directory with another pgha-agent. Both may be empty.
	patroni, before string
	// tuning selects that comparison, with pgbench's scale factor and the duration of each run.
	tuning bool
	scale  int
	span   time.Duration
	// disturbances selects that benchmark, and the other fields apply only to it.
	disturbances []disturbance
	jobs         int
	only         string
	keep         bool
	// calls selects the interface benchmark and its rows. The large cluster has factor times the objects of the small one.
	calls           *regexp.Regexp
	factor, members int
	largeOnly       bool
}

// row is one measured situation.
type row struct {
	Fault string       `json:"fault"`
	Mode  cluster.Mode `json:"mode"`
	// TTL applies to pgha. Patroni always runs with its minimum.
	TTL time.Duration `json:"ttl_ns"`
	// Busy is set if pgbench runs during the fault.
	Busy bool `json:"busy"`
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
	rows := flag.String("rows", publishedRows,
		"what to measure, as FAULT/MODE[/TTL][/busy]; modes: async, any, sync, quorum; faults: "+faultNames())
	flag.IntVar(&o.runs, "n", 5, "runs of each row, including those of earlier invocations")
	flag.DurationVar(&o.budget, "budget", 0, "start no further round of runs that would end after this total time; 0 is no limit")
	flag.DurationVar(&o.idle, "idle", time.Minute, "with -interfaces or -compare-stores, how long to measure the idle cost")
	flag.StringVar(&o.patroni, "patroni", "/usr/bin/patroni", "Patroni's `executable`; empty measures pgha alone")
	flag.StringVar(&o.before, "before", "", "also measure the pgha-agent in this `directory`; its results are not published")
	flag.BoolVar(&o.publish, "publish", true, "update the documents, unless -rows, -patroni, -etcd or -hz is set")
	flag.BoolVar(&o.trial, "trial", false, "run even beside other work; the results are kept apart and never published")
	flag.StringVar(&o.from, "from", "", "report the measurements in this JSON `file` instead of measuring")
	flag.IntVar(&o.etcd, "etcd", 1, "number of etcd members, on separate nodes")
	flag.IntVar(&o.hz, "hz", 100, "writes per second of each client")
	flag.BoolVar(&o.tls, "compare-tls", false, "only compare switchover and quorum failover with and without pgha.tls")
	flag.BoolVar(&o.stores, "compare-stores", false, "only compare etcd, the Kubernetes API and ZooKeeper")
	flag.BoolVar(&o.tuning, "compare-tuning", false, "only compare pgbench with stock settings and with those of init")
	flag.IntVar(&o.scale, "scale", 30, "with -compare-tuning, pgbench's scale factor; each unit is 15 MB")
	flag.DurationVar(&o.span, "span", 10*time.Second, "with -compare-tuning, the duration of each of the 16 runs")
	flag.DurationVar(&o.warmUp, "warm-up", 10*time.Second, "in busy rows, how long pgbench runs before each fault")
	interfaces := flag.Bool("interfaces", false, "time commands and routes instead; -rows then takes a regular expression")
	flag.IntVar(&o.factor, "factor", 10, "with -interfaces, how many times larger the large cluster is; 0 skips it")
	flag.BoolVar(&o.largeOnly, "large-only", false, "with -interfaces, skip the small cluster")
	flag.IntVar(&o.members, "members", 5, "with -interfaces, the members of the large cluster")
	disturb := flag.Bool("disturbances", false, "measure the disturbances instead; -rows then takes their names")
	flag.IntVar(&o.jobs, "jobs", 3*runtime.NumCPU(), "with -disturbances, how many clusters run at a time")
	flag.StringVar(&o.only, "only", "", "with -disturbances or -interfaces, measure only this `program`: pgha or patroni")
	flag.BoolVar(&o.keep, "keep", false, "with -disturbances or -interfaces, keep the logs of all runs")
	flag.Parse()
	given := map[string]string{}
	flag.Visit(func(f *flag.Flag) { given[f.Name] = f.Value.String() })
	switch {
	case o.runs < 1 || o.jobs < 1:
		return o, errors.New("flags -n and -jobs: expected at least 1")
	case !slices.Contains([]string{"", "pgha", "patroni"}, strings.ToLower(o.only)):
		return o, errors.New("flag -only: expected pgha or patroni")
	case *disturb:
		var err error
		o.disturbances, err = parseDisturbances(given["rows"])
		return o, err
	}
	for name := range given { // the documents describe the default method
		o.publish = o.publish && !slices.Contains([]string{"rows", "patroni", "etcd", "hz"}, name)
	}
	if *interfaces {
		o.publish = o.publish && o.idle > 0 && o.factor > 0 && !o.largeOnly && o.only == ""
		if o.members < 3 {
			return o, errors.New("flag -members: expected at least 3")
		}
		var err error
		o.calls, err = parseCalls(given["rows"])
		return o, err
	}
	for text := range strings.SplitSeq(*rows, ",") {
		r, err := parseRow(text)
		if err != nil {
			return o, fmt.Errorf("flag -rows: %q: %w", text, err)
		}
		o.rows = append(o.rows, r)
	}
	return o, nil
}

func parseRow(text string) (r row, err error) {
	text, busy := strings.CutSuffix(text, "/busy")
	name, rest, _ := strings.Cut(text, "/")
	mode, ttl, _ := strings.Cut(rest, "/")
	r = row{Fault: name, Mode: cluster.Mode(mode), TTL: defaultTTL, Busy: busy}
	if faultNamed(name).name == "" {
		return r, fmt.Errorf("unknown fault; use one of %s", faultNames())
	}
	if ttl != "" {
		if r.TTL, err = time.ParseDuration(ttl); err != nil {
			return r, err
		}
	}
	return r, r.Mode.Validate()
}

func run(ctx context.Context, o options) error {
	if o.tuning {
		return compareTuning(ctx, o)
	}
	if o.tls {
		return compare(ctx, o, tlsVariants())
	}
	if o.stores {
		return compare(ctx, o, storeVariants())
	}
	root, err := cluster.RepoRoot()
	if err != nil {
		return err
	}
	if o.disturbances != nil {
		return runDisturbances(ctx, root, o)
	}
	if o.calls != nil {
		return runInterfaces(ctx, root, o)
	}
	s, err := openSession(root, o)
	if err != nil {
		return err
	}
	if o.from == "" {
		s.status()
		err = s.measure(ctx)
	}
	fmt.Print(s.text())
	s.status()
	if errors.Is(err, errBudget) {
		s.progress("%v; run the same command to continue", err)
		return s.violations()
	}
	if err := errors.Join(err, s.violations()); err != nil || !o.publish || s.Trial {
		return err
	}
	if err := s.publish(root, o.runs); err != nil {
		return err
	}
	fmt.Println("published the results; see docs/performance.md and docs/development/benchmarks.md")
	return nil
}

// openSession loads the results of earlier invocations with the same sources, programs, machine and method.
func openSession(root string, o options) (s *session, err error) {
	r := &result{Machine: benchreport.Machine(), Trial: o.trial, Rows: o.rows, Command: o.command()}
	s = &session{result: r, o: o, path: o.from, started: time.Now()}
	if o.from != "" {
		return s, benchreport.Load(o.from, r)
	}
	if s.programs, err = o.programs(); err != nil {
		return nil, err
	}
	if r.Versions, err = versions(s.programs); err != nil {
		return nil, err
	}
	others := r.Versions[1:] // pgha's own version changes with every commit
	key, err := resultKey(os.DirFS(root), others, runtime.Version(), r.Machine, os.TempDir(), o.etcd, o.hz, o.warmUp, o.trial)
	if err != nil {
		return nil, err
	}
	s.path = filepath.Join(root, "dist", "bench", key+".json")
	if err := benchreport.Load(s.path, r); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	return s, nil
}

func (s *session) status() {
	rounds, d := s.remaining(s.o.runs)
	s.progress("%s: %d rounds done, %d to go (about %.0f min)", s.path, len(s.Rounds), rounds, d.Minutes())
}

// command returns the command that repeats the published part of this run.
func (o options) command() string {
	var args []string
	flag.Visit(func(f *flag.Flag) {
		if slices.Contains([]string{"n", "idle", "warm-up", "factor", "members"}, f.Name) {
			args = append(args, "-"+f.Name, f.Value.String())
		}
	})
	if o.calls != nil {
		return benchreport.Command("bench NAME=interfaces", args)
	}
	return benchreport.Command("bench", args)
}

// violations returns an error for each violation of pgha's guarantees, including those in earlier invocations.
func (r *result) violations() error {
	var errs []error
	for _, f := range r.Failures {
		if f.Unsafe {
			errs = append(errs, errors.New(f.String()))
		}
	}
	return errors.Join(errs...)
}

package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// options configures a run.
type options struct {
	length time.Duration
	mode   cluster.Mode
	seed   uint64
	ttl    time.Duration
	heal   time.Duration
	etcd   int
	// etcdKind selects the etcd program.
	etcdKind cluster.EtcdKind
	dir      string
	keep     bool
	json     string
	kinds    []kind
	// clocks is nil if the servers' clocks cannot be shifted.
	clocks *clocks
	// disks puts the members on block devices instead of in memory.
	disks bool
	// oldAgent is the agent binary of another version, for upgrade and downgrade faults. It can be empty.
	oldAgent string
	// sabotage selects a deliberate violation that the checkers must detect.
	sabotage string
	// soak adds the production setup and the operations.
	soak       bool
	operations []operation
}

// embedded reports whether etcd runs on the members' hosts.
func (o options) embedded() bool { return o.etcdKind == cluster.EtcdEmbedded }

// Exit codes.
const (
	exitPass  = 0
	exitFail  = 1
	exitError = 2
)

func main() {
	o, err := parse(os.Args[1:])
	if err != nil {
		fmt.Fprintln(os.Stderr, "chaos:", err)
		os.Exit(exitError)
	}
	ctx, cancel := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	r, err := run(ctx, o, os.Stderr)
	cancel()
	if r != nil {
		r.print(os.Stdout)
		err = errors.Join(err, cluster.WriteJSON(o.json, r))
	}
	switch {
	case err != nil:
		fmt.Fprintln(os.Stderr, "chaos:", err)
		os.Exit(exitError)
	case len(r.Failures) > 0:
		os.Exit(exitFail)
	}
}

func parse(args []string) (options, error) {
	var o options
	flags := flag.NewFlagSet("chaos", flag.ContinueOnError)
	minutes := flags.Float64("minutes", 30, "how long to inject faults")
	mode := flags.String("mode", string(cluster.Asynchronous), "replication: async, sync or quorum")
	flags.Uint64Var(&o.seed, "seed", 0, "seed of the fault plan; 0 picks a random one")
	flags.DurationVar(&o.ttl, "ttl", 0, "duration of the leader lease (default 5s, or 30s with -soak)")
	flags.DurationVar(&o.heal, "heal", 60*time.Second, "how long members may take to recover automatically after a fault")
	flags.IntVar(&o.etcd, "etcd", 3, "number of etcd members")
	program := flags.String("etcd-program", "pgha", "use the embedded etcd (pgha) or the installed one (system)")
	store := flags.String("store", "etcd", "consensus store: etcd, zookeeper or kubernetes")
	flags.StringVar(&o.dir, "dir", "", "parent `directory` of the run directory (default: the temporary directory)")
	flags.BoolVar(&o.keep, "keep", false, "keep logs even if the run passes")
	flags.StringVar(&o.json, "json", "", "also write the results as JSON to this `file`; - is standard output")
	only := flags.String("faults", "", "inject only faults whose names contain one of these comma-separated words")
	without := flags.String("without", "", "exclude faults whose names contain one of these words")
	oldBin := flags.String("old-bin", "", "`directory` with the pgha-agent of another version, to upgrade from")
	flags.StringVar(&o.sabotage, "sabotage", "", "cause a violation that the checkers must detect: "+strings.Join(sabotages(), ", "))
	flags.BoolVar(&o.soak, "soak", false, "use the production setup, and run operations during the faults")
	operations := flags.String("operations", "", "with -soak, run only operations whose names contain one of these words")
	if err := flags.Parse(args); err != nil {
		return o, err
	}
	kinds := allKinds()
	if o.soak = o.soak || o.sabotage == soakChecks; o.soak {
		*mode, kinds = string(cluster.Quorum), soakKinds()
		o.operations = slices.DeleteFunc(allOperations(), func(op operation) bool { return !named(op.name, *operations) })
		if len(o.operations) == 0 {
			return o, fmt.Errorf("flag -operations: no operation matches %q", *operations)
		}
	}
	o.length, o.mode = time.Duration(*minutes*float64(time.Minute)), cluster.Mode(*mode)
	if !slices.Contains([]cluster.Mode{cluster.Asynchronous, cluster.Synchronous, cluster.Quorum}, o.mode) {
		return o, fmt.Errorf("flag -mode: %q: expected async, sync or quorum", o.mode)
	}
	if o.sabotage != "" && !slices.Contains(sabotages(), o.sabotage) {
		return o, fmt.Errorf("flag -sabotage: %q: expected one of %v", o.sabotage, sabotages())
	}
	switch *program {
	case "pgha":
		o.etcdKind = cluster.EtcdSeparate
		if o.soak {
			o.etcdKind = cluster.EtcdEmbedded
		}
	case "system":
		o.etcdKind = cluster.EtcdExternal
	default:
		return o, fmt.Errorf("flag -etcd-program: %q: expected pgha or system", *program)
	}
	if kind, err := cluster.ParseStore(*store); err != nil {
		return o, fmt.Errorf("flag -store: %w", err)
	} else if !kind.IsEtcd() {
		o.etcdKind = kind
	}
	if *oldBin != "" {
		path, err := filepath.Abs(filepath.Join(*oldBin, "pgha-agent"))
		if err == nil {
			_, err = os.Stat(path)
		}
		if err != nil {
			return o, fmt.Errorf("flag -old-bin: %w", err)
		}
		o.oldAgent = path
	}
	if o.etcd < 3 {
		return o, errors.New("flag -etcd: etcd faults require at least 3 members")
	}
	for o.seed == 0 {
		o.seed = rand.Uint64() >> 32
	}
	for _, k := range kinds {
		if k.name == slowStore && o.embedded() {
			continue // it needs the relays
		}
		if named(k.name, *only) && (*without == "" || !named(k.name, *without)) {
			o.kinds = append(o.kinds, k)
		}
	}
	if len(o.kinds) == 0 {
		return o, fmt.Errorf("flag -faults: no fault matches %q", *only)
	}
	return o, nil
}

// named reports whether name contains one of the comma-separated words.
func named(name, words string) bool {
	return slices.ContainsFunc(strings.Split(words, ","), func(word string) bool { return strings.Contains(name, word) })
}

// run executes a chaos test and checks it. The report is nil if the run could not start.
func run(ctx context.Context, o options, out io.Writer) (*report, error) {
	fmt.Fprintf(out, "chaos: mode %s, seed %d, %s\n", o.mode, o.seed, o.length)
	if o.clocks = findClocks(); o.clocks == nil {
		fmt.Fprintln(out, "chaos: no clock steps, because libfaketime is not installed")
		o.kinds = slices.DeleteFunc(o.kinds, func(k kind) bool { return k.name == clockStep })
	} else {
		defer o.clocks.close()
	}
	needsDisks := func(k kind) bool { return k.disks }
	if o.disks = o.sabotage == "" && slices.ContainsFunc(o.kinds, needsDisks); o.disks && !canStallDisks(ctx) {
		if o.soak && slices.ContainsFunc(o.kinds, func(k kind) bool { return k.disks && k.required }) {
			return nil, errors.New("power cuts need a loop device, mkfs.ext4 and fsfreeze; " +
				"to run without them, add -without 'power cut,WAL'")
		}
		fmt.Fprintln(out, "chaos: no stalled disks or power cuts, which need a loop device, mkfs.ext4 and fsfreeze")
		o.disks, o.kinds = false, slices.DeleteFunc(o.kinds, needsDisks)
	}
	if len(o.kinds) == 0 {
		return nil, errors.New("none of the selected faults is possible on this machine")
	}
	s, err := newRunner(ctx, o, out)
	if err != nil {
		return nil, err
	}
	s.logf("cluster is healthy; logs are in %s", s.c.Dir)
	switch {
	case o.sabotage == soakChecks:
		err = s.sabotageSoak(ctx)
	case o.sabotage != "":
		err = s.sabotage(ctx)
	case o.soak:
		err = s.runSoak(ctx)
	default:
		err = s.injectFaults(ctx)
	}
	r := s.evaluate(context.WithoutCancel(ctx), err)
	err = nil
	if len(r.Failures) > 0 || s.findings > 0 || len(r.FalseFailovers) > 0 {
		// With a sabotage, failure is the expected result.
		s.c.Options.KeepDir = o.keep || o.sabotage == ""
	}
	if s.c.Options.KeepDir {
		err = s.evidence()
		fmt.Fprintln(out, "chaos: logs are kept in", s.c.Dir)
	}
	return r, errors.Join(err, s.close())
}

package sim

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// This test runs the scripts in testdata. Each script drives one cluster without random faults. A violation during any
// command fails the test.
//
//	new [empty] members=3 ttl=10   create a converged cluster, or one that is not bootstrapped yet
//	new … failsafe=1 sync=1        enable failsafe_mode or synchronous_mode: quorum
//	new … shutdown=300             limit the random duration of a shutdown checkpoint, in milliseconds
//	kill p agent|fencer|postmaster|everything [for=1s]
//	interrupt-bootstrap agent|everything   wait until a member is bootstrapping, and kill its processes
//	power p off|on
//	freeze p agent|fencer|server|node for=12s
//	hold-checkpoint p for=1m       delay the completion of checkpoints
//	partition p | q,r,store        drop all traffic between the two sides
//	heal                           end all partitions
//	store down for=5s, store leader, store delete-leader
//	switchover p q, failover q, restart p, reinit q, stop p
//	fail rewind|clone q            (clone: the disk is full for 10 s)
//	zone east p q                  set the tag of these members
//	replicatefrom q r              set the tag of q (needs new … health=1, like the next command)
//	fault p crash-loop|refuse-sessions|misconfigure|degrade for=1m
//	run 60s                        print the writable node and the longest write outage
//	settle 120s                    wait until the cluster has converged
//	status
//
// The nodes are named p (the initial leader), q, r and so on.
//
// A script is a sequence of blocks, each with optional comments, a command, a line of four dashes and the expected
// output. Set PGHA_SIM_REWRITE to regenerate the expected output.
func TestScenarios_MatchExpectedOutput(t *testing.T) {
	paths, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(paths) == 0 {
		t.Fatalf("no scenarios found: %v", err)
	}
	for _, path := range paths {
		t.Run(strings.TrimSuffix(filepath.Base(path), ".txt"), func(t *testing.T) {
			t.Parallel()
			runScenario(t, path)
		})
	}
}

const dashes = "----"

func runScenario(t *testing.T, path string) {
	t.Helper()
	script, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	s := &scenario{t: t}
	defer s.close()
	var out []string
	for block := range strings.SplitSeq(strings.TrimSpace(string(script)), "\n\n") {
		head, want, found := strings.Cut(strings.TrimSpace(block)+"\n", "\n"+dashes+"\n")
		if !found {
			t.Fatalf("%s: no %s in\n%s", path, dashes, block)
		}
		lines := strings.Split(head, "\n")
		command := lines[len(lines)-1]
		got := s.command(command)
		if got != strings.TrimSpace(want) && os.Getenv("PGHA_SIM_REWRITE") == "" {
			t.Errorf("%s: %s\ngot:\n%s\nwant:\n%s\n%s", path, command, got, want, lastLines(s.w.trace, 60))
			return
		}
		out = append(out, head+"\n"+dashes+"\n"+got+"\n")
	}
	if os.Getenv("PGHA_SIM_REWRITE") != "" {
		if err := os.WriteFile(path, []byte(strings.Join(out, "\n")), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

func lastLines(trace []string, n int) string {
	return strings.Join(trace[max(0, len(trace)-n):], "\n")
}

type scenario struct {
	t *testing.T
	// ordered lists the nodes in the order of their script names: p (the initial leader), q, r and so on.
	ordered []*node
	w       *World
	repairs []func()
	lost    int
}

func (s *scenario) close() {
	if s.w != nil {
		s.w.Close()
	}
}

func (s *scenario) command(line string) string {
	var args []string
	options := map[string]string{}
	for f := range strings.FieldsSeq(line) {
		if key, value, ok := strings.Cut(f, "="); ok {
			options[key] = value
		} else {
			args = append(args, f)
		}
	}
	if args[0] == "new" {
		return s.begin(args, options)
	}
	d, err := time.ParseDuration(options["for"])
	if err != nil {
		d = time.Second
	}
	out := s.do(args[0], args[1:], d)
	if s.w.violation != nil {
		s.t.Errorf("%s: %s\n%s", line, s.w.violation, strings.Join(s.w.trace, "\n"))
		return "VIOLATION: " + s.w.violation.String()
	}
	if out == "" {
		return "ok"
	}
	return out
}

func (s *scenario) number(options map[string]string, key string, usual int) int {
	if options[key] == "" {
		return usual
	}
	n, err := strconv.Atoi(options[key])
	if err != nil {
		s.t.Fatalf("%s: %s", key, err)
	}
	return n
}

func (s *scenario) begin(args []string, options map[string]string) string {
	s.close()
	cfg := FaultFree(s.number(options, "members", 3))
	cfg.TTL = time.Duration(s.number(options, "ttl", 10)) * time.Second
	cfg.Failsafe, cfg.Health = options["failsafe"] != "", options["health"] != ""
	if options["sync"] != "" {
		cfg.Sync = election.SyncPolicy{Mode: election.SyncQuorum, Nodes: 1, FailoverTimeout: 700 * time.Millisecond}
	}
	cfg.ReplicationLag = time.Duration(s.number(options, "lag", 5)) * time.Millisecond
	cfg.ShutdownMax = time.Duration(s.number(options, "shutdown", 3000)) * time.Millisecond
	*s = scenario{t: s.t, w: NewWorld(54, cfg, true)}
	s.ordered = s.w.nodes
	if len(args) > 1 && args[1] == "empty" {
		return "ok"
	}
	if !s.w.runUntil(bootstrapTimeout, func() bool { return s.w.checks.unconverged() == "" }) {
		return "not converged: " + s.w.checks.unconverged()
	}
	leader := s.node(string(rune('p' + s.w.node(s.w.checks.holder).index)))
	s.ordered = []*node{leader}
	for _, n := range s.w.nodes {
		if n != leader {
			s.ordered = append(s.ordered, n)
		}
	}
	return s.status()
}

func (s *scenario) node(name string) *node {
	if len(name) == 1 {
		if i := int(name[0]) - 'p'; i >= 0 && i < len(s.ordered) {
			return s.ordered[i]
		}
	}
	s.t.Fatalf("no node %q", name)
	return nil
}

// alias returns the script name of a node.
func (s *scenario) alias(n *node) string {
	for i, c := range s.ordered {
		if c == n {
			return string(rune('p' + i))
		}
	}
	return "nobody"
}

func (s *scenario) do(cmd string, args []string, lasts time.Duration) string {
	w := s.w
	switch cmd {
	case "run":
		return s.run(s.duration(args[0]))
	case "settle":
		return s.settle(s.duration(args[0]))
	case "status":
		return s.status()
	case "kill":
		s.node(args[0]).kill(args[1], lasts)
	case "power":
		if args[1] == "off" {
			s.node(args[0]).powerOff()
		} else {
			s.node(args[0]).powerOn()
		}
	case "freeze":
		n := s.node(args[0])
		thaw := map[string]func() func(){
			"agent": n.freezeAgent, "fencer": n.freezeFencer, "server": n.pg.freeze, "node": n.freeze,
		}[args[1]]()
		w.after(lasts, thaw)
	case "replicatefrom":
		n := s.node(args[0])
		n.tags.ReplicateFrom = s.node(args[1]).name
		n.agent.Self.Tags, n.agent.cachedKey = n.tags, nil
	case "zone":
		for _, name := range args[1:] {
			n := s.node(name)
			n.tags.Zone = args[0]
			n.agent.Self.Tags, n.agent.cachedKey = n.tags, nil
		}
	case "fault":
		s.node(args[0]).impair(strings.ReplaceAll(args[1], "-", " "), lasts)
	case "hold-checkpoint":
		s.node(args[0]).checkpointAfter = w.now + lasts
	case "partition":
		s.partition(strings.Split(strings.Join(args, ""), "|"))
	case "heal":
		for _, m := range s.repairs {
			m()
		}
		s.repairs = nil
	case "store":
		return s.store(args[0], lasts)
	default:
		return s.operate(cmd, args)
	}
	return ""
}

func (s *scenario) duration(text string) time.Duration {
	d, err := time.ParseDuration(text)
	if err != nil {
		s.t.Fatal(err)
	}
	return d
}

func (s *scenario) operate(cmd string, args []string) string {
	switch cmd {
	case "switchover":
		s.w.request(election.FailoverRequest{Leader: s.node(args[0]).name, Candidate: s.node(args[1]).name})
	case "failover":
		s.w.request(election.FailoverRequest{Candidate: s.node(args[0]).name})
	case "interrupt-bootstrap":
		s.interruptBootstrap(args[0])
	case "restart":
		s.node(args[0]).command(election.CommandRestart)
	case "reinit":
		s.node(args[0]).command(election.CommandReinit)
	case "stop":
		s.w.inject("stop agent", s.node(args[0]))
	case "fail":
		if args[0] == "rewind" {
			s.w.cfg.RewindFails = 1
		} else {
			s.node(args[1]).fullUntil = s.w.now + 10*time.Second
		}
	default:
		s.t.Fatalf("unknown command %q", cmd)
	}
	return ""
}

func (s *scenario) interruptBootstrap(target string) {
	i := -1
	if !s.w.runUntil(bootstrapTimeout, func() bool {
		i = slices.IndexFunc(s.w.nodes, func(n *node) bool {
			return n.agent != nil && n.agent.alive && n.agent.Job.Kind == election.JobBootstrap
		})
		return i >= 0
	}) {
		s.t.Fatal("no member is bootstrapping")
	}
	s.w.nodes[i].kill(target, time.Second)
}

func (s *scenario) store(what string, d time.Duration) string {
	switch what {
	case "down":
		s.w.store.up = false
		s.w.after(d, s.w.store.recover)
	case "leader":
		s.w.store.newLeader()
	case "delete-leader":
		s.w.store.write([]dcs.Op{{Key: dcs.KeyLeader, Delete: true}})
	default:
		s.t.Fatalf("unknown store command %q", what)
	}
	return ""
}

func (s *scenario) partition(sides []string) {
	index := func(name string) int {
		if name == "store" {
			return s.w.store.index()
		}
		return s.node(name).index
	}
	for x := range strings.SplitSeq(sides[0], ",") {
		for y := range strings.SplitSeq(sides[1], ",") {
			s.repairs = append(s.repairs, s.w.net.severBoth(index(x), index(y)))
		}
	}
}

// run advances the simulation and reports the longest write outage, in coarse steps.
func (s *scenario) run(d time.Duration) string {
	w := s.w
	begin, n := w.now, w.Acked
	gap, last := time.Duration(0), w.now
	for end := w.now + d; w.now < end && w.violation == nil; {
		w.run(min(50*time.Millisecond, end-w.now))
		if w.Acked > n {
			gap = max(gap, w.now-last-w.cfg.CommitEvery*3/2)
			last, n = w.now, w.Acked
		}
	}
	gap = max(gap, w.now-last-w.cfg.CommitEvery*3/2)
	return fmt.Sprintf("%s\nlost: %s", s.writable(gap, w.now-begin), s.losses())
}

func (s *scenario) writable(gap, whole time.Duration) string {
	who := "no node is writable"
	for _, n := range s.w.nodes {
		if n.pg.canAck() {
			who = fmt.Sprintf("%s is writable on timeline %d", s.alias(n), n.disk.tl)
		}
	}
	switch {
	case gap >= whole-time.Second:
		return who + "; no commit succeeded"
	case gap <= 100*time.Millisecond:
		return who + "; no outage"
	}
	for _, step := range []time.Duration{time.Second, 3 * time.Second, 12 * time.Second, 30 * time.Second} {
		if gap <= step {
			return fmt.Sprintf("%s; outage below %s", who, step)
		}
	}
	return who + "; outage above 30s"
}

func (s *scenario) losses() string {
	lost := s.w.Lost - s.lost
	s.lost = s.w.Lost
	if lost == 0 {
		return "nothing"
	}
	return "some, within the bound"
}

func (s *scenario) settle(d time.Duration) string {
	if !s.w.runUntil(d, func() bool { return s.w.checks.unconverged() == "" }) {
		return "not converged: " + s.w.checks.unconverged()
	}
	return s.status()
}

func (s *scenario) status() string {
	var b strings.Builder
	k, _ := s.w.store.get(dcs.KeyLeader)
	fmt.Fprintf(&b, "leader key: %s\n", s.alias(s.w.node(string(k.Value))))
	for _, n := range s.ordered {
		fmt.Fprintf(&b, "%s: %s\n", s.alias(n), s.describe(n))
	}
	return strings.TrimSpace(b.String())
}

func (s *scenario) describe(n *node) string {
	switch {
	case !n.power:
		return "powered off"
	case n.pg.canAck():
		return fmt.Sprintf("primary, timeline %d", n.disk.tl)
	case n.pg.state == srvStandby && n.pg.stream != nil:
		preserved := ""
		if len(n.preserved) > 0 {
			preserved = ", old data preserved"
		}
		return fmt.Sprintf("standby, timeline %d, streams from %s%s", n.disk.tl, s.alias(n.pg.stream.from.n), preserved)
	case n.pg.state == srvStandby:
		return fmt.Sprintf("standby, timeline %d", n.disk.tl)
	case n.pg.state == srvDown && n.disk.kind == election.DataCluster:
		return "down"
	case n.disk.kind != election.DataCluster:
		return "without data"
	}
	return "starting or stopping"
}

package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// demo runs the steps of the demonstration. A step returns an error if a guarantee is violated.
type demo struct {
	*screen
	c      *cluster.Cluster
	o      options
	begin  time.Time
	writer *cluster.Writer
}

func (s *demo) run(ctx context.Context) error {
	primary, err := s.start(ctx)
	if err != nil {
		return err
	}
	if s.writer, err = s.c.StartWriter(ctx, cluster.WriterOptions{Hz: s.o.rate}); err != nil {
		return err
	}
	defer s.writer.Stop()
	successor, err := s.loseNode(ctx, primary)
	if err != nil {
		return err
	}
	if err := s.heal(ctx, primary, successor); err != nil {
		return err
	}
	if err := s.switchover(ctx, successor, primary); err != nil {
		return err
	}
	return s.verify(ctx)
}

func (s *demo) start(ctx context.Context) (*cluster.Member, error) {
	s.step(1, "Bootstrap a cluster from three empty nodes")
	primary, err := s.c.WaitReady(ctx, 2*time.Minute)
	if err != nil {
		return nil, err
	}
	s.good("%s ran initdb and the others cloned it: ready in %s", primary.Name, seconds(time.Since(s.begin)))
	s.table()
	s.line("Watch it in a browser: %s", uiAddress(s.c.Others(primary)[0])) // the primary is about to be killed
	return primary, nil
}

func (s *demo) loseNode(ctx context.Context, primary *cluster.Member) (*cluster.Member, error) {
	s.step(2, "Kill the primary's node")
	if err := s.writer.WaitAcks(ctx, 2*s.o.rate, 30*time.Second); err != nil {
		return nil, err
	}
	s.good("%d rows acknowledged so far, all by %s", s.writer.Ledger.Count(), primary.Name)
	victims, err := primary.Processes(cluster.Node)
	if err != nil {
		return nil, err
	}
	seen := watch(ctx, s.c)
	fault := cluster.Mono()
	if err := primary.Crash(ctx); err != nil {
		return nil, err
	}
	dead := cluster.Mono()
	s.action("kill -9 on all %d processes of node %s: %s", len(victims), primary.Name, summarize(victims))
	successor, err := s.c.WaitPrimary(ctx, 60*time.Second, primary)
	if err != nil {
		return nil, err
	}
	if err := s.resumed(ctx, successor); err != nil {
		return nil, err
	}
	events := seen.stop(fault)
	ttl := s.c.Options.TTL
	switch s.c.Options.Mode {
	case cluster.Quorum, cluster.Synchronous:
		s.line("The standbys vote and promote a successor without waiting for the lease (%s) to expire.", ttl)
	default:
		s.line("The node might only be unreachable, so the standbys wait for its lease (%s) to expire.", ttl)
	}
	s.outage(
		fault,
		append([]event{{dead, "all processes of node " + primary.Name + " have exited"}}, events...),
		"Writes were interrupted for",
	)
	return successor, nil
}

// resumed waits until the client's writes are acknowledged by the new primary.
func (s *demo) resumed(ctx context.Context, m *cluster.Member) error {
	err := s.c.WaitFor(ctx, 60*time.Second, "writes on "+m.Name, func(context.Context) (bool, string) {
		acks := s.writer.Ledger.Acks()
		last := acks[len(acks)-1].Server
		return last == m.PG(), "last acknowledged by " + last
	})
	if err != nil {
		return err
	}
	return s.writer.WaitAcks(ctx, s.o.rate, 30*time.Second)
}

// outage prints the timeline of events and how long the client could not write.
func (s *demo) outage(fault time.Duration, events []event, words string) {
	gap := s.writer.Ledger.Outage(fault)
	all := append([]event{
		{gap.Before.Received, "client: last row acknowledged by " + s.nameOf(gap.Before.Server)},
		{gap.After.Received, "client: first row acknowledged by " + s.nameOf(gap.After.Server)},
	}, events...)
	sortEvents(all)
	for _, e := range all {
		s.print("   %s  %s\n", s.paint(dim, fmt.Sprintf("%+7d ms", (e.at-fault).Milliseconds())), e.text)
	}
	s.good("%s %s", words, s.paint(bold, fmt.Sprintf("%d ms", gap.Length().Milliseconds())))
}

func (s *demo) heal(ctx context.Context, dead, primary *cluster.Member) error {
	s.step(3, "Restart the failed node")
	begin := time.Now()
	if err := dead.PowerOn(ctx); err != nil {
		return err
	}
	if _, err := s.c.WaitHealthy(ctx, len(s.c.Members)-1, 90*time.Second); err != nil {
		return err
	}
	s.good("%s rejoined as a standby %s after its start", dead.Name, seconds(time.Since(begin)))
	if err := s.c.WaitRole(ctx, primary, "primary", 10*time.Second); err != nil {
		return err
	}
	s.table()
	return nil
}

func (s *demo) switchover(ctx context.Context, from, to *cluster.Member) error {
	s.step(4, "Switch over under load")
	if _, err := s.c.WaitReady(ctx, 30*time.Second); err != nil {
		return err
	}
	seen := watch(ctx, s.c)
	fault := cluster.Mono()
	s.action("pghactl switchover --leader %s --candidate %s --force", from.Name, to.Name)
	out, err := s.c.Pghactl("switchover", s.c.Options.Scope, "--leader", from.Name, "--candidate", to.Name, "--force")
	if err != nil {
		return fmt.Errorf("switchover: %w: %s", err, out)
	}
	if err := s.c.WaitRole(ctx, to, "primary", 30*time.Second); err != nil {
		return err
	}
	if err := s.resumed(ctx, to); err != nil {
		return err
	}
	s.outage(fault, seen.stop(fault), "Writes were interrupted for")
	_, err = s.c.WaitHealthy(ctx, len(s.c.Members)-1, 60*time.Second)
	return err
}

// verify checks the guarantees against the client's ledger.
func (s *demo) verify(ctx context.Context) error {
	s.step(5, "Verify the data")
	report := s.writer.Stop()
	primary, err := s.c.WaitHealthy(ctx, len(s.c.Members)-1, 60*time.Second)
	if err != nil {
		return err
	}
	lost, err := s.c.Verify(ctx, primary, s.writer.Ledger)
	if err != nil {
		return err
	}
	var violations []string
	if len(lost) > 0 {
		violations = append(
			violations,
			fmt.Sprintf("%d of %d acknowledged rows are missing on %s, the first is %d", len(lost), report.Acks, primary.Name, lost[0]),
		)
	} else {
		s.good("all %d acknowledged rows are on %s", report.Acks, primary.Name)
	}
	if len(report.Certain()) > 0 || len(report.Forks) > 0 {
		violations = append(violations, fmt.Sprintf("two servers accepted writes: %v, timelines %v", report.Certain(), report.Forks))
	} else {
		s.good("no two servers acknowledged writes at the same time")
	}
	for _, r := range report.LeaderEpochs {
		s.line("%s (timeline %d): %d rows", s.nameOf(r.Server), r.Timeline, r.Acks)
	}
	s.table()
	if len(violations) > 0 {
		return fmt.Errorf("guarantee violated: %s", strings.Join(violations, "; "))
	}
	return nil
}

// table prints the output of pghactl list.
func (s *demo) table() {
	out, err := s.c.Pghactl("list")
	if err != nil {
		out = "pghactl list: " + err.Error()
	}
	s.block(out)
}

func (s *demo) instructions() {
	ctl, dir := s.c.Options.Ctl+" -c "+s.c.CtlConfig(), s.c.Dir
	s.title("The cluster is still running")
	s.command(uiAddress(s.c.Members[0]),
		"open the web UI; to make changes, sign in as "+cluster.APIUser+" with the password "+cluster.APIPassword)
	s.command(ctl+" list", "show roles, states and lag")
	s.command(ctl+" why", "show each agent's current decision and its reason")
	s.command(ctl+" switchover", "move the primary")
	s.command("psql '"+s.c.ProxyDSN()+"'", "connect to the primary through HAProxy")
	replicas := strings.Replace(s.c.ProxyDSN(), s.c.Proxy.PrimaryAddress(), s.c.Proxy.ReplicaAddress(), 1)
	s.command("psql '"+replicas+"'", "read from a replica")
	s.command("tail -f "+dir+"/*/agent.log", "follow the agents' logs")
	s.command("make demo DEMO_ARGS='--down "+dir+"'", "stop and remove the cluster")
}

func uiAddress(m *cluster.Member) string { return "http://" + m.API() + "/ui/" }

func (s *demo) nameOf(server string) string {
	for _, m := range s.c.Members {
		if m.PG() == server {
			return m.Name
		}
	}
	return server
}

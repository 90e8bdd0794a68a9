package main

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/pgha/pgha/test/benchreport"
	"github.com/pgha/pgha/test/cluster"
)

const (
	// busyRows are the rows that are published for a busy server.
	busyRows        = "switchover/quorum,node/quorum"
	busyConnections = 200
	// busyScale is pgbench's scale factor. Each unit is 15 MB.
	busyScale = 20
	// capacitySpan is how long pgbench runs without a limit on each cluster.
	capacitySpan = 10 * time.Second
)

// busyParameters returns the PostgreSQL parameters of a busy cluster.
func busyParameters() map[string]any {
	return map[string]any{
		"shared_buffers": "1GB", "max_connections": busyConnections + 100, "max_wal_size": "1GB",
		"wal_keep_size": "1GB", // pg_rewind reads the WAL since the last common checkpoint
	}
}

// calibrate measures the capacity of one cluster after the other, and sets the rate of all to half of the highest.
// Interference can only lower a measurement, so the highest is the best estimate for the machine.
func (r *result) calibrate(ctx context.Context, all []*bench) error {
	if err := each(ctx, all, (*bench).createTables); err != nil {
		return err
	}
	r.progress("created pgbench's tables")
	for _, b := range all {
		capacity, err := b.capacity(ctx)
		if err != nil {
			b.failed = true
			return fmt.Errorf("could not measure the capacity of %s: %w", b.contender, err)
		}
		r.progress("%s: capacity %d transactions a second", b.contender, capacity)
		r.Capacity = max(r.Capacity, capacity)
	}
	for _, b := range all {
		b.rate = r.rate()
	}
	return nil
}

// rate returns pgbench's transactions per second during the faults.
func (r *result) rate() int { return max(1, r.Capacity/2) }

func (b *bench) createTables(ctx context.Context) error {
	pgbench := filepath.Join(b.c.Options.PostgresBin, "pgbench")
	if _, err := b.c.Run(pgbench, "--initialize", "--quiet", "--scale="+strconv.Itoa(busyScale), b.c.DirectDSN()); err != nil {
		return err
	}
	return b.settle(ctx)
}

// capacity returns the transactions per second of pgbench without a rate limit.
func (b *bench) capacity(ctx context.Context) (int, error) {
	l := startLoad(ctx, b.c, 0)
	s, err := l.wait(ctx, 0, capacitySpan)
	l.stop()
	if err != nil {
		return 0, err
	}
	return int(mean(s.tps[len(s.tps)/2:])), b.settle(ctx) // the first half fills the caches
}

// settle completes replay and checkpoints, which would otherwise run while another cluster is being measured.
func (b *bench) settle(ctx context.Context) error {
	primary, err := b.ready(ctx)
	if err != nil {
		return err
	}
	checkpoint := func(m *cluster.Member) error { // Member.SQL times out too early
		_, err := b.c.Run(filepath.Join(b.c.Options.PostgresBin, "psql"), "-Xc", "CHECKPOINT", m.DSN())
		return err
	}
	if err := checkpoint(primary); err != nil {
		return err
	}
	if err := b.c.WaitFor(ctx, 2*time.Minute, "the standbys to replay all WAL", func(ctx context.Context) (bool, string) {
		n, err := primary.SQL(ctx, "SELECT count(*) FROM pg_stat_replication WHERE replay_lsn >= pg_current_wal_flush_lsn()")
		return n == strconv.Itoa(len(b.c.Members)-1), fmt.Sprint(n, " standbys are current; error: ", err)
	}); err != nil {
		return err
	}
	for _, m := range b.c.Others(primary) {
		if err := checkpoint(m); err != nil {
			return err
		}
	}
	return nil
}

// disturbBusy is like disturb, but runs pgbench meanwhile and also waits until it commits in new sessions. It adds
// pgbench's results to s.
func (b *bench) disturbBusy(
	ctx context.Context, f fault, old *cluster.Member, writers []*cluster.Writer, s *series,
) (at, until time.Duration, err error) {
	l := startLoad(ctx, b.c, b.rate)
	defer l.stop()
	warm, err := l.wait(ctx, 0, b.o.warmUp)
	if err != nil {
		return 0, 0, err
	}
	if at, _, err = b.disturb(ctx, f, old, writers, s); err != nil {
		return 0, 0, err
	}
	if f.moves || f.restarts {
		resumed, err := l.wait(ctx, at, 0)
		if err != nil {
			return 0, 0, err
		}
		s.Reconnect = append(s.Reconnect, resumed.connected-resumed.interrupted)
	}
	s.TPS = append(s.TPS, mean(warm.tps))
	return at, cluster.Mono(), nil
}

// ratio formats the ratio of two medians.
func ratio(runs, base []time.Duration) string {
	if len(runs) == 0 || len(base) == 0 {
		return "-"
	}
	return fmt.Sprintf("%.2f", float64(median(runs))/float64(median(base)))
}

// busyReport returns the results for a busy server. format renders a table.
func (r *result) busyReport(format func(benchreport.Table) string, contenders ...string) string {
	outages := r.summary(contenders...)
	outages[0] = append(outages[0], "Ratio", "with HAProxy")
	for i, row := range r.Rows {
		ours, theirs := r.find(row, pgha), r.find(row, patroni)
		outages[i+1] = append(outages[i+1], ratio(ours.Direct, theirs.Direct), ratio(ours.Proxy, theirs.Proxy))
	}
	pgbench := benchreport.Table{{"Event", "Program", "Transactions a second before", "All sessions open again (s)"}}
	for _, s := range r.Outages {
		if slices.Contains(contenders, s.Contender) {
			pgbench = append(pgbench, []string{
				s.Row.String(), s.Contender, fmt.Sprintf("%.0f", mean(s.TPS)), seconds(s.Reconnect, median),
			})
		}
	}
	return fmt.Sprintf("Median seconds without a successful write, and the ratio of pgha's time to Patroni's:\n\n%s\n%s\n"+
		"The capacity was %d transactions a second, so pgbench ran with `--rate=%d`:\n\n%s",
		format(outages), format(r.details(contenders...)), r.Capacity, r.rate(), format(pgbench))
}

// publishBusy writes the section on a busy server in the repository at root.
func (r *result) publishBusy(root string) error {
	if err := r.complete(); err != nil {
		return err
	}
	page := r.busyReport(benchreport.Table.Markdown, pgha, patroni) + "\n" + r.provenance()
	return benchreport.Replace(filepath.Join(root, "docs", "performance.md"), "make bench NAME=busy", page)
}

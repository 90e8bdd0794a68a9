package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/test/cluster"
)

const (
	// runTimeout limits the setup of a deployment, and each run.
	runTimeout = 3 * time.Minute
	// settleSpan is how long all clients must commit after a fault, so that a late reaction belongs to the run.
	settleSpan = 8 * time.Second
	// resumeTimeout limits the wait for the first client to do so, and stuckTimeout the further wait for the others.
	resumeTimeout = 80 * time.Second
	stuckTimeout  = 20 * time.Second
)

// clientNames names the clients of a run by their route, and by the place of the primary's host in their list.
var clientNames = [...]string{"HAProxy, first", "HAProxy, last", "Pooler, first", "Pooler, last"}

// impact holds the measurements of one run of a disturbance.
type impact struct {
	Row        string    `json:"row"`
	At         time.Time `json:"at"`
	Jobs       int       `json:"jobs"`
	Promotions int       `json:"promotions"`
	Acked      int       `json:"acked"`
	Lost       int       `json:"lost"`
	Overlaps   int       `json:"overlaps"`
	// Clients has the order of clientNames.
	Clients [len(clientNames)]clientImpact `json:"clients"`
}

// clientImpact holds the measurements on one route.
type clientImpact struct {
	// Outage is the longest time without a commit. Recovery is the time from when the store had a leader and the
	// servers ran until the client committed steadily again.
	Outage   time.Duration `json:"outage_ns"`
	Recovery time.Duration `json:"recovery_ns,omitempty"`
	// Errors counts the failed statements of the client, and SessionLost is set if the idle session beside it ended.
	Errors      int  `json:"errors"`
	SessionLost bool `json:"session_lost"`
	// Stuck is set if the client did not commit steadily again, although another did. Its times are then unknown.
	Stuck bool `json:"stuck,omitempty"`
}

// harmless reports whether the cluster kept its primary, all idle sessions and all clients.
func (i impact) harmless() bool {
	return i.Promotions == 0 &&
		!slices.ContainsFunc(i.Clients[:], func(c clientImpact) bool { return c.SessionLost || c.Stuck })
}

// workload is the clients of a run, and an idle session on the route of each.
type workload struct {
	clients []*client
	idle    []*pgx.Conn
	cancel  context.CancelFunc
	running sync.WaitGroup
}

// start returns when all clients commit. The caller calls stop, even after an error.
func (w *workload) start(ctx context.Context, d *deployment, row disturbance) error {
	ctx, w.cancel = context.WithCancel(ctx)
	if _, err := d.query(ctx, d.members, "CREATE TABLE IF NOT EXISTS ledger (id bigint)"); err != nil {
		return err
	}
	opening, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	first := slices.Clone(d.members)
	last := slices.Concat(first[1:], first[:1])
	for i, r := range []route{
		{connection: toProxy, hosts: first},
		{connection: toProxy, hosts: last},
		{connection: toPooler, hosts: first},
		{connection: toPooler, hosts: last},
	} {
		c := &client{route: r, name: clientNames[i]}
		r.patient = true
		r.hosts = r.hosts[:1] // only this host shows that the client will use the intended one
		err := await(opening, time.Second, func(ctx context.Context) error {
			return w.openIdle(ctx, d, r, !row.planned)
		})
		if err != nil {
			return fmt.Errorf("could not connect before the fault: %s: %w", c.name, err)
		}
		w.clients = append(w.clients, c)
		w.running.Go(func() { c.run(ctx, d) })
	}
	// The span varies, so that the faults do not hit the same point of the lease's renewal.
	if stuck := w.waitSteady(ctx, time.Second+rand.N(3*time.Second)); len(stuck) > 0 {
		return fmt.Errorf("could not commit steadily before the fault: %s", stuck[0].name)
	}
	return nil
}

// openIdle adds an idle session. An open transaction ties it to one connection from the pooler to the server.
func (w *workload) openIdle(ctx context.Context, d *deployment, r route, inTransaction bool) error {
	conn, err := d.connect(ctx, r)
	if err != nil {
		return err
	}
	statement := "BEGIN READ WRITE" // fails on a standby
	if !inTransaction {
		statement += "; COMMIT"
	}
	if _, err := conn.Exec(ctx, statement); err != nil {
		hangUp(conn)
		return err
	}
	w.idle = append(w.idle, conn)
	return nil
}

// waitSteady waits until all clients have committed throughout a span that begins now or later. After a timeout, it
// returns those that have not.
func (w *workload) waitSteady(ctx context.Context, span time.Duration) (stuck []*client) {
	deadline := cluster.Mono() + resumeTimeout
	stuck = w.clients
	for delay := span; len(stuck) > 0 && cluster.Mono() < deadline && wait.Sleep(ctx, delay); delay = writeInterval {
		stuck = slices.DeleteFunc(slices.Clone(w.clients), func(c *client) bool { return c.steady(span) })
		if len(stuck) < len(w.clients) {
			deadline = min(deadline, cluster.Mono()+stuckTimeout)
		}
	}
	return stuck
}

// stop stops the clients, and reports for each idle session whether it was lost.
func (w *workload) stop(ctx context.Context) (lost [len(clientNames)]bool) {
	w.cancel()
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	for i, conn := range w.idle {
		w.running.Go(func() {
			_, err := conn.Exec(ctx, "SELECT 1; ROLLBACK")
			lost[i] = err != nil
			hangUp(conn)
		})
	}
	w.running.Wait()
	w.idle = nil
	return lost
}

// measure runs a disturbance once.
func (d *deployment) measure(ctx context.Context, row disturbance) (out impact, err error) {
	ctx, cancel := context.WithTimeout(ctx, runTimeout)
	defer cancel()
	if row.prepare != nil {
		if err := row.prepare(ctx, d); err != nil {
			return out, err
		}
	}
	if err := d.waitWhole(ctx); err != nil {
		return out, err
	}
	var w workload
	defer w.stop(ctx)
	if err := w.start(ctx, d, row); err != nil {
		return out, err
	}
	d.events.Printf("%s begins; the primary is %s", row.name, d.members[0].Name)
	out = impact{Row: row.name, At: time.Now().UTC()}
	began := cluster.Mono()
	if err := row.inject(ctx, d); err != nil {
		return out, err
	}
	d.events.Printf("%s is injected", row.name)
	var recoverable time.Duration
	if row.recovers {
		if recoverable, err = d.waitRecoverable(ctx); err != nil {
			return out, err
		}
	}
	stuck := w.waitSteady(ctx, settleSpan)
	ended := cluster.Mono()
	var acks []cluster.Ack
	for i, lost := range w.stop(ctx) {
		out.Clients[i] = w.clients[i].impact(began, recoverable, ended)
		out.Clients[i].SessionLost = lost
		out.Clients[i].Stuck = slices.Contains(stuck, w.clients[i])
		acks = append(acks, w.clients[i].acks...)
	}
	err = d.audit(ctx, row, acks, &out)
	if len(stuck) == len(w.clients) {
		return out, errors.Join(fmt.Errorf("no client committed steadily within %s", resumeTimeout), err)
	}
	return out, err
}

// impact evaluates a stopped client for a period. recoverable is zero if the row does not measure the recovery.
func (c *client) impact(began, recoverable, ended time.Duration) clientImpact {
	out := clientImpact{Outage: cluster.Outage(c.acks, began, ended).Length()}
	for i := 1; i < len(c.acks) && recoverable > 0; i++ {
		if c.acks[i].Received-c.acks[i-1].Received >= min(out.Outage, time.Second) {
			out.Recovery = max(0, c.acks[i].Received-recoverable)
		}
	}
	for _, at := range c.drops {
		if at > began && at < ended {
			out.Errors++
		}
	}
	return out
}

// audit counts the promotions, and looks for all acknowledged rows on the server that acknowledged the last one.
func (d *deployment) audit(ctx context.Context, row disturbance, acks []cluster.Ack, out *impact) error {
	slices.SortFunc(acks, func(a, b cluster.Ack) int { return cmp.Compare(a.Received, b.Received) })
	first, last := acks[0], acks[len(acks)-1]
	overlaps, forks := cluster.Overlaps(acks)
	out.Overlaps = len(cluster.Report{Overlaps: overlaps}.Certain()) + len(forks)
	out.Promotions = last.Timeline - first.Timeline
	primary := slices.DeleteFunc(slices.Clone(d.Machines), func(m *machine) bool { return m.Address != last.Server })
	present, err := d.query(ctx, primary, "SELECT id FROM ledger")
	if err != nil {
		return fmt.Errorf("could not read the rows: %w", err)
	}
	out.Acked, out.Lost = len(acks), len(cluster.Lost(acks, present))
	if row.moves && first.Server == last.Server {
		return errors.New("the primary has not changed")
	}
	return nil
}

package postgres

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/wait"
)

// The value that SHOW reports is not necessarily the one that commits obey. The checkpointer applies a change from
// empty to non-empty, and while it is busy, commits do not wait. In addition, each WAL sender releases waiting commits
// according to the value that it has loaded. A setting therefore counts as applied only after two observations.
//
// First, a canary commit is seen waiting. It would prove nothing to check that the standbys have the commit once it
// returns, because they receive it a moment later anyway.
//
// Second, a session that began after the postmaster's signal sees every WAL sender sleeping in its main loop. On
// waking, a WAL sender reloads the configuration before it reads another reply. Those named in the old or the new value
// must also have received two replies since.

const (
	// syncProofTimeout is short because no other change, such as the removal of a stalled standby, can begin meanwhile.
	syncProofTimeout     = 2 * time.Second
	slowSyncProofTimeout = 5 * time.Second
	// The first canaryBurst commits run back to back, and later ones every canaryPause.
	canaryBurst = 30
	canaryPause = 5 * time.Millisecond
	// The canary writes an empty logical message, which no table or slot depends on. A commit that only has a
	// transaction ID would not wait for a standby.
	canarySQL = "SELECT pg_logical_emit_message(true, 'pgha', '')"
)

// syncProof is one attempt to prove a setting.
type syncProof struct {
	sync        *SyncStandbys
	named       []string // names of the standbys that must reply
	out         SyncResult
	incarnation Incarnation
	loaded      time.Time
	begun       time.Time

	probe   *pgx.Conn
	canary  *canary
	senders map[int]*provenSender // nil before the first poll
	pinged  time.Time
}

type provenSender struct {
	name    string
	logical bool // connected to a database, so not a physical standby
	asleep  bool
	idle    bool // between two commands
	reply   time.Time
	replies int
}

func (p *syncProof) run(ctx context.Context) error {
	p.begun = time.Now()
	if err := p.connect(ctx); err != nil || p.out.Why != "" {
		return err
	}
	defer closeConn(p.probe)
	if p.out.Standby {
		return p.proveLoaded(ctx)
	}
	if err := p.prove(ctx); err != nil {
		return err
	}
	if p.out.Why != "" {
		return nil
	}
	return p.readBarrier(ctx)
}

// limitPolling limits the polling that follows the logins. Their duration shows how slow the server is. With a fixed
// limit, every attempt on an overloaded server would time out.
func (p *syncProof) limitPolling(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, min(max(syncProofTimeout, 3*time.Since(p.begun)), slowSyncProofTimeout))
}

// connect opens a session that began after the reload. If the value does not appear there, it has been overridden.
func (p *syncProof) connect(ctx context.Context) error {
	half := syncProofTimeout / 2
	if end, ok := ctx.Deadline(); ok {
		half = min(half, time.Until(end)/2)
	}
	conn, err := p.sync.conns.sessionAfterReload(ctx, showsSetting(p.out.Text), half)
	if err != nil {
		if !errors.Is(err, errNotReloaded) || ctx.Err() != nil {
			return err
		}
		p.out.Why = "PostgreSQL has not loaded the setting: " + err.Error()
		if o, err := p.sync.status.Observe(ctx); err == nil && !sameSync(o.SyncNames, p.out.Text) {
			p.out.Why = "the setting is overridden outside pgha with " + o.SyncNames
		}
		return nil
	}
	p.probe = conn
	var start time.Time
	var checkpointer *int
	err = conn.QueryRow(ctx, `SELECT pg_is_in_recovery(), pg_postmaster_start_time(), pg_conf_load_time(),
		(SELECT a.pid FROM pg_stat_get_activity(NULL) a WHERE a.backend_type = 'checkpointer' LIMIT 1)`,
	).Scan(&p.out.Standby, &start, &p.loaded, &checkpointer)
	if err != nil || checkpointer == nil {
		closeConn(conn)
		return errors.Join(errors.New("could not query the server's state"), err)
	}
	p.incarnation = Incarnation{start.UTC(), *checkpointer}
	return nil
}

// showsSetting returns a query that tests the session's value of synchronous_standby_names.
func showsSetting(text string) string {
	quoted := strings.ReplaceAll(text, "'", "''")
	return fmt.Sprintf("SELECT current_setting('%s') = E'%s'", SyncNamesSetting, strings.ReplaceAll(quoted, `\`, `\\`))
}

// proveLoaded proves as much as possible on a standby: its checkpointer is free to load the setting before the
// promotion. Cascading WAL senders need no proof, because each reloads the configuration before it starts the new
// timeline and confirms nothing on it earlier.
func (p *syncProof) proveLoaded(ctx context.Context) error {
	ctx, cancel := p.limitPolling(ctx)
	defer cancel()
	p.out.Why = "the server is a standby and its checkpointer is busy"
	for ctx.Err() == nil {
		event, err := p.waitOf(ctx, p.incarnation.Checkpointer)
		if err != nil && ctx.Err() == nil {
			return err
		}
		if event == "CheckpointerMain" {
			p.out.Loaded = true
			p.out.Why = "the server is a standby, so the setting can be verified only after promotion"
			break
		}
		_ = wait.For(ctx, 2*time.Millisecond) // the loop condition checks ctx
	}
	return nil
}

// prove polls until the proof is complete or times out. In the latter case, Why names the missing part.
func (p *syncProof) prove(ctx context.Context) error {
	c, err := startCanary(ctx, p.sync.conns)
	if err != nil {
		return err
	}
	p.canary = c
	defer c.stop(p.probe)
	ctx, cancel := p.limitPolling(ctx)
	defer cancel()
	p.out.Why = "PostgreSQL did not respond in time" // only a complete poll may clear it
	begun, waits := time.Now(), false
	for {
		if !waits {
			if waits, err = p.commitsObey(ctx); err != nil {
				break
			}
		}
		missing, sendersErr := p.walsenders(ctx)
		if err = sendersErr; err != nil {
			break
		}
		switch {
		case !waits && p.out.Setting.Wait > 0:
			p.out.Why = "no commit was seen waiting: the checkpointer has not loaded the setting"
		case !waits:
			p.out.Why = "commits are still waiting: the checkpointer has not loaded the setting"
		case missing != "":
			p.out.Why = missing
		default:
			p.out.Why = ""
			return nil
		}
		if err = p.ping(ctx); err == nil && time.Since(begun) > 20*canaryPause {
			err = wait.For(ctx, canaryPause/2) // back off once the proof is slow anyway
		}
		if err != nil {
			break
		}
	}
	if ctx.Err() != nil {
		return nil // Why names the missing part
	}
	return err
}

// waitOf returns the wait event of a process.
func (p *syncProof) waitOf(ctx context.Context, pid int) (wait string, err error) {
	err = p.probe.QueryRow(ctx, "SELECT COALESCE((SELECT a.wait_event FROM pg_stat_get_activity($1) a), '')",
		pid).Scan(&wait)
	return wait, err
}

// commitsObey reports whether a canary commit was seen waiting or, for an empty setting, has returned.
func (p *syncProof) commitsObey(ctx context.Context) (bool, error) {
	if err := p.canary.failed(); err != nil {
		return false, fmt.Errorf("canary commit failed: %w", err)
	}
	if p.out.Setting.Wait == 0 {
		return p.canary.returned.Load() > 0, nil
	}
	for range 5 {
		wait, err := p.waitOf(ctx, int(p.canary.pid))
		if err != nil || wait == "SyncRep" {
			return err == nil, err
		}
	}
	return false, nil
}

// walsenders polls the WAL senders that existed when the probe session began; later ones started with the new value. It
// returns the missing part of the proof, if any.
func (p *syncProof) walsenders(ctx context.Context) (missing string, err error) {
	rows, err := p.probe.Query(
		ctx,
		`SELECT w.pid, w.state, COALESCE(a.wait_event, ''), COALESCE(a.application_name, ''), w.reply_time, a.datid IS NOT NULL AND a.datid <> 0
		FROM pg_stat_get_wal_senders() w JOIN LATERAL pg_stat_get_activity(w.pid) a ON true WHERE w.state <> 'backup'`,
	)
	if err != nil {
		return "", err
	}
	defer rows.Close()
	first := p.senders == nil
	if first {
		p.senders = map[int]*provenSender{}
	}
	var there []int
	for rows.Next() {
		var pid int
		var state, wait, name string
		var reply *time.Time
		var logical bool
		if err := rows.Scan(&pid, &state, &wait, &name, &reply, &logical); err != nil {
			return "", err
		}
		if first {
			p.senders[pid] = &provenSender{name: name, logical: logical}
		}
		there = append(there, pid)
		if w := p.senders[pid]; w != nil {
			w.observe(state, wait, reply, first)
		}
	}
	for pid, w := range p.senders {
		if !slices.Contains(there, pid) {
			delete(p.senders, pid) // exited
			continue
		}
		if why := w.missingProof(p.named); why != "" {
			missing = fmt.Sprintf("the WAL sender of %s (process %d) %s", w.name, pid, why)
		}
	}
	return missing, rows.Err()
}

// observe records one observation of a WAL sender.
func (w *provenSender) observe(state, wait string, reply *time.Time, first bool) {
	switch {
	case wait == "WalSenderMain" || strings.EqualFold(wait, "WalSenderWaitForWAL"):
		w.asleep = true
	case state == "startup" && wait == "ClientRead":
		// It is waiting for a command and not streaming. It reloads the setting before running one, and confirms
		// nothing until then.
		w.idle = true
	}
	if reply == nil {
		return
	}
	if !first && !reply.Equal(w.reply) {
		w.replies++
	}
	w.reply = *reply
}

// missingProof returns the part of the proof that is missing for this WAL sender, or "".
func (w *provenSender) missingProof(named []string) string {
	counts := slices.ContainsFunc(named, func(n string) bool { return n == "*" || strings.EqualFold(n, w.name) })
	switch {
	case w.idle, w.logical && !counts: // a subscriber can keep it busy for hours
		return ""
	case !w.asleep:
		return "has not been seen to load the setting"
	}
	if w.replies < 2 && counts {
		return "has not received two replies since the reload"
	}
	return ""
}

// ping writes a little WAL without waiting, so that the standbys have something to reply to while the canary waits.
func (p *syncProof) ping(ctx context.Context) error {
	if time.Since(p.pinged) < canaryPause {
		return ctx.Err()
	}
	p.pinged = time.Now()
	_, err := p.probe.Exec(ctx, canarySQL)
	return err
}

// readBarrier reads the insert position and then writes a little more WAL. If that position is at the start of a page,
// no standby reaches it until more WAL follows.
func (p *syncProof) readBarrier(ctx context.Context) error {
	var text string
	err := p.probe.QueryRow(ctx, "SELECT pg_current_wal_insert_lsn()::text").Scan(&text)
	if err == nil {
		p.out.Barrier, err = pgstate.ParseLSN(text)
	}
	if err == nil {
		_, err = p.probe.Exec(ctx, canarySQL)
	}
	if err != nil {
		p.out.Why = "could not read the current WAL position"
		return err
	}
	p.out.Applied = true
	return nil
}

// canary commits repeatedly in a separate session, like a client.
type canary struct {
	conn     *pgx.Conn
	pid      uint32
	returned atomic.Int64
	quit     chan struct{}
	done     chan struct{}
	err      error // valid once done is closed
}

func startCanary(ctx context.Context, conns *connector) (*canary, error) {
	conn, _, err := conns.connectLocalWithin(ctx, slowConnectTimeout, conns.opt.Database, map[string]string{
		// remote_apply waits slightly longer, which makes the wait easier to observe.
		"synchronous_commit": "remote_apply",
	}, nil)
	if err != nil {
		return nil, fmt.Errorf("canary commit failed: %w", err)
	}
	c := &canary{conn: conn, pid: conn.PgConn().PID(), quit: make(chan struct{}), done: make(chan struct{})}
	// The caller's context may be canceled, but only stop can end the canary cleanly.
	go c.loop(context.WithoutCancel(ctx))
	return c, nil
}

func (c *canary) loop(ctx context.Context) {
	defer close(c.done)
	t := time.NewTimer(0)
	defer t.Stop()
	for n := 0; ; n++ {
		select {
		case <-c.quit:
			return
		case <-t.C:
		}
		_, c.err = c.conn.Exec(ctx, canarySQL)
		if c.err != nil {
			return
		}
		c.returned.Add(1)
		next := time.Duration(0)
		if n > canaryBurst {
			next = canaryPause
		}
		t.Reset(next)
	}
}

// failed returns the error that ended the canary, if any.
func (c *canary) failed() error {
	select {
	case <-c.done:
		return c.err
	default:
		return nil
	}
}

// stop ends the canary. If it is waiting for an absent standby, the wait is canceled on the server, because a waiting
// backend does not notice a closed connection.
func (c *canary) stop(probe *pgx.Conn) {
	close(c.quit)
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	for grace := 20 * time.Millisecond; ; grace = 5 * time.Millisecond {
		t := time.NewTimer(grace)
		select {
		case <-c.done:
			t.Stop()
			closeConn(c.conn)
			return
		case <-t.C:
		}
		if _, err := probe.Exec(ctx, "SELECT pg_cancel_backend($1)", c.pid); err != nil {
			// The server is unresponsive. Closing the socket ends the goroutine; the server cleans up the backend
			// later.
			_ = c.conn.PgConn().Conn().Close()
			<-c.done
			return
		}
	}
}

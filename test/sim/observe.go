package sim

import (
	"context"
	"strconv"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
)

// Observe inspects the data directory and the server.
func (s adapter) Observe(_ context.Context, found *member.Observation) (complete func()) {
	w, n, d, pg := s.w, s.n, &s.n.disk, &s.n.pg
	if found.Postmaster == 0 && !found.Dying { // check now, because the server may start during the observation
		w.checks.seenDown(s.agent)
	}
	if w.chance(0.25) { // most observations take no simulated time
		w.running.sleep(w.tail(500*time.Microsecond, 20*time.Millisecond))
	}
	if in := s.Known.Cluster.Initialize; !w.bug(BugBootstrapUnknown) && d.made && d.kind == election.DataPartial &&
		in.SystemID == d.systemID() && s.Job.Kind == election.JobNone {
		// The cluster was published, but the agent crashed before it removed the bootstrap marker.
		d.kind = election.DataCluster
	}
	if found.Data = d.kind; found.Data == election.DataCluster {
		control := d.ctl
		found.DataID, found.Signal, found.Control = d.data, d.signal, &control
	}
	if found.Data == election.DataPartial {
		found.OfCluster, found.NewCluster = !d.fresh, d.fresh
	}
	if c := &s.Known.Cluster; c.Leader.Present && found.Data == election.DataCluster &&
		c.Initialize.SystemID == d.systemID() {
		n.members = election.MembersWithData(*c, n.name)
	}
	found.Members = n.members
	complete = func() {
		s.observed = postgres.Observation{}
		if found.Response != nil {
			s.observed = *found.Response
		}
		if w.cfg.Undeclared {
			found.SlotsCopied = []string{feed}
		}
		if w.cfg.Features {
			s.ObserveSlots(found, s.now())
		}
	}
	if found.Postmaster == 0 {
		return complete
	}
	found.Ready = pg.ready()
	// reading pg_control blocks on a slow disk
	if found.Ready != postgres.Accepting || w.now < n.slowUntil && w.chance(0.2) {
		return complete
	}
	found.Response = pg.observation()
	if w.cfg.SmallDisks {
		found.WALSpace = pgstate.WALSpace{FullAt: d.end() + 4<<10, Segment: 256}
	}
	if w.cfg.SmallDisks && w.cfg.Features && !w.cfg.Undeclared {
		found.SlotsCreated = []string{feed}
	}
	if w.cfg.Health {
		s.trySession(found.Postmaster)
	}
	found.Libraries, found.StreamFailure = pg.checkLibraries()
	if pg.settingsTooLow && pg.state == srvStandby {
		found.InsufficientSettings = "max_connections"
	}
	if pg.restoring() && pg.state == srvStandby {
		found.RestoringSince = pg.restoringSince
	}
	found.Sync = pgstate.LocalSync{Known: true, Setting: n.sync.setting}
	if p := s.proof; pg.state == srvPrimary && p.pid == pg.pid && p.gen == n.sync.gen && p.barrier != 0 {
		found.Sync.Applied, found.Sync.Barrier = true, p.barrier
	}
	return complete
}

func (s adapter) WALEnd(ctx context.Context, _ pgstate.LSN) (pgstate.LSN, error) {
	if !s.Sleep(ctx, s.w.tail(time.Millisecond, 500*time.Millisecond)+s.n.slowDisk()) {
		return 0, ctx.Err()
	}
	return s.n.disk.end(), nil
}

func (d *disk) systemID() string { return strconv.FormatUint(d.ctl.SystemID, 10) }

// ready returns the postmaster's response to a new connection.
func (s *server) ready() postgres.Readiness {
	switch {
	case s.halted():
		return postgres.NoResponse
	case s.state == srvStarting:
		return postgres.Starting
	case s.state == srvStopping:
		return postgres.ShuttingDown
	case s.state == srvPrimary || s.state == srvStandby:
		return postgres.Accepting
	}
	return postgres.NoResponse
}

// started returns a start time that is unique to this postmaster.
func (s *server) started() time.Time { return time.Unix(int64(s.pid), 0) }

// observation returns the result of the monitoring query.
func (s *server) observation() *postgres.Observation {
	d := s.disk()
	o := &postgres.Observation{
		Role: pgstate.RolePrimary, Timeline: d.tl, SystemID: d.ctl.SystemID, StartTime: s.started(),
		CheckpointerPID: s.pid, CheckpointTimeline: d.ctl.Timeline, RedoLSN: d.ctl.Checkpoint,
		Slots: s.n.slots, Replication: s.replication(),
	}
	if s.state == srvPrimary {
		o.FlushLSN = d.end()
		return o
	}
	o.Role, o.ReplayLSN = pgstate.RoleStandby, s.replayed
	if s.n.restore.ID != 0 && s.replayed >= d.end() {
		o.ReplayPaused = "paused"
	}
	if s.received {
		o.ReceiveLSN = d.end()
	}
	if s.replayed >= d.end() {
		o.StartupWait = "RecoveryWalStream"
	}
	if st := s.stream; st != nil && !st.closed {
		if !st.blocked() {
			st.lastMessage = time.Unix(0, int64(s.n.now()))
		}
		o.WalReceiver = &postgres.WalReceiver{
			PID: s.dials, Status: "streaming", LatestEndLSN: st.from.disk().end(), LastMessage: st.lastMessage,
		}
	}
	return o
}

// replication returns the rows of pg_stat_replication.
func (s *server) replication() (out []postgres.WalSender) {
	end := s.disk().end()
	if s.w.bug(BugUnknownStandby) { // unknown standbys use the members' names and have no lag
		for _, n := range s.w.nodes {
			if n != s.n {
				out = append(out,
					postgres.WalSender{ApplicationName: n.name, State: "streaming", SentLSN: end, FlushLSN: end})
			}
		}
	}
	for _, st := range s.senders {
		if st.over() {
			continue
		}
		w := postgres.WalSender{
			PID: st.number, ApplicationName: st.to.n.name, State: "streaming", SentLSN: end,
			FlushLSN: st.acked, ReplayLSN: min(st.acked, st.to.replayed),
		}
		if st.behind {
			w.State = "catchup"
		}
		if st.stuck == 0 { // a connected standby replies even without new WAL
			w.ReplyTime = time.Unix(0, int64(s.w.now))
		}
		out = append(out, w)
	}
	return out
}

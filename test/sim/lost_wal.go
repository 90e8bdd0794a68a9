package sim

import (
	"slices"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// loseWAL configures a run within the assumptions under which P2 tolerates lost WAL: commits always wait for a standby,
// and every member responds again within one ttl (docs/development/proofs.md, hazard 30).
func (c *Config) loseWAL(e *engine) {
	c.Sync.Mode, c.Sync.Strict = pick(e, election.SyncOn, election.SyncQuorum, election.SyncQuorum), true
	c.TTL, c.RecoveryMax, c.CopyTime = 30*time.Second, time.Second, 2*time.Second
	c.Loss, c.Jitter, c.SlowAgent, c.StartFails, c.WatchLag = 0, 0, 0, 0, min(c.WatchLag, 100*time.Millisecond)
	c.Tags = nil // the only intact copy must be allowed to lead
	c.Early, c.Versions, c.FaultEvery = false, false, 8*time.Second
	c.Kinds = []weighted{{"lose WAL", 6}, {"switchover", 1}, {"restart", 1}, {"kill postmaster", 1}, {"block replication", 1}}
}

// loseWAL crashes a member, which loses recent WAL. Other members may lose power at the same moment. The cluster must
// have recovered from the previous loss.
func (w *World) loseWAL(n, other *node) {
	d := &n.disk
	keep := len(d.wal) - 1 - w.rng.IntN(pick(w.engine, 1, 4, 60))
	if w.checks.unconverged() != "" || keep < 1 || d.wal[keep-1].tl != d.tl || d.wal[keep-1].end <= d.ctl.Checkpoint ||
		w.damaged != nil && !w.damaged.repaired() {
		w.Faults["lose WAL"]--
		return
	}
	w.damaged = &damage{n, d.end()}
	for _, o := range pick(w.engine, nil, []*node{n}, []*node{n, other}, []*node{n, w.node(w.checks.holder)}, w.nodes) {
		o.powerOff()
		w.repairAfter(w.between(0, w.cfg.TTL/3), o.powerOn)
	}
	if n.power {
		n.pg.exit("crashed")
	}
	d.wal = slices.Clip(d.wal[:keep])
	d.confirmed, d.ctl.MinRecoveryEnd = min(d.confirmed, d.end()), min(d.ctl.MinRecoveryEnd, d.end())
	w.note(n.index, "loses its WAL after %s", d.end())
}

// damage records the last loss of WAL: the member, and where its WAL ended before.
type damage struct {
	n   *node
	end pgstate.LSN
}

// repaired reports whether the member has as much WAL as before.
func (d *damage) repaired() bool { return d.n.disk.end() >= d.end }

// trustLastLeader hides from the last leader that it has less WAL than it had.
func trustLastLeader(v *election.View) {
	c := &v.Store.Cluster
	if c.Sync.Leader != v.Self.Name {
		return
	}
	c.Votes, c.Status.Optime = nil, 0
	v.Probes.Responses = slices.Clone(v.Probes.Responses)
	for i := range v.Probes.Responses {
		v.Probes.Responses[i].LSN = min(v.Probes.Responses[i].LSN, v.Local.LSN)
	}
}

// skipWaitForVoters makes the last leader's wait for absent voters appear to be over. The comparisons with the
// published positions and with the voters that respond remain.
func skipWaitForVoters(v *election.View) {
	if v.Store.Cluster.Sync.Leader == v.Self.Name && !v.LeaderLease.Held() {
		v.Local.Since, v.Store.FailingAt = v.Now-v.Policy.TTL, 0
	}
}

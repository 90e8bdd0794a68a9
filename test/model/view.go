package model

import (
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// peer is the content of another member's key.
type peer struct {
	up, role, data uint8
	lease          leaseID
}

// viewKey holds all inputs of one decision. Equal keys produce equal plans.
type viewKey struct {
	self        uint8
	snap        ref
	gap         gap
	leaderLease leaderLease
	lease       leaseID
	job         job
	probes      probes
	lost        revision
	handFail    revision
	div         uint8
	divFor      revision
	isApplied   uint8
	barrier     uint8
	dataIDs     [maxMembers]uint8
	round       round
	racing      uint8
	writing     uint8
	syncRev     revision
	changing    changing
	tok         token
	ghostLease  leaseID // the lease of another node with the same name
	promise     uint8
	server      serverState
	clean       uint8
	signal      uint8
	end         uint8 // end of the WAL as the agent sees it
	whole       uint8 // the actual end of the WAL; tip is its timeline
	tip         uint8
	timeline    uint8
	streams     uint8
	up          uint8
	data        uint8
	now         setting
	frz         freeze
	voteSent    uint8
	restarted   uint8
	senders     [maxMembers]uint8
	peers       [maxMembers]peer
	noSync      uint8
	absent      uint8
}

// streams reports whether a standby's WAL receiver is connected to a server that accepts it. The server checks only the
// timeline number and the position, not the full history.
func (s *State) streams(i int) bool {
	m := &s.m[i]
	if m.server != serverStandby || m.recv == 0 || m.cut != 0 || m.frozen != 0 || m.wal.n == 0 {
		return false
	}
	u := &s.m[m.recv-1]
	if u.frozen != 0 || u.cut == 2 ||
		u.server != serverPrimary && u.server != serverStandby && u.server != serverStopping {
		return false
	}
	return m.wal.n <= u.wal.end(m.wal.timeline())
}

// key returns the viewKey of member i.
func (w *world) key(s *State, i int) viewKey {
	m := &s.m[i]
	k := viewKey{
		self: uint8(i), snap: m.snap, gap: m.gap, leaderLease: m.leaderLease, lease: m.lease, job: m.job,
		probes: m.probes, lost: m.lost, handFail: m.handFail, div: m.div, divFor: m.divFor, isApplied: m.isApplied,
		barrier: m.barrier, dataIDs: m.dataIDs, round: m.round, racing: m.racing, writing: m.writing,
		syncRev: m.syncRev, changing: m.changing, tok: m.tok, promise: m.promise, server: m.server, clean: m.clean,
		signal: m.signal, end: m.wal.n, whole: m.wal.n, tip: m.wal.timeline(), timeline: m.wal.timeline(), up: m.up,
		data: m.data, now: m.now, frz: m.frz, voteSent: m.voteSent, restarted: m.restarted,
	}
	if m.lag != 0 && k.end > 1 {
		k.end--
		k.timeline = m.wal.e[k.end-1].timeline()
	}
	if int(s.ghost.member) == i {
		k.ghostLease = s.ghost.lease
	}
	k.streams = flag(s.streams(i))
	for j := range w.n {
		if j == i {
			continue
		}
		o := &s.m[j]
		k.peers[j] = peer{up: flag(o.runs() || o.server == serverStopping), data: o.pub, lease: o.lease}
		if o.server == serverPrimary {
			k.peers[j].role = 1
		}
		if m.server == serverPrimary && o.recv == uint8(i+1) && s.streams(j) {
			k.senders[j] = o.wal.n
		}
		k.noSync |= o.noSync << j
		if m.server == serverPrimary {
			k.absent |= o.absent << j
		}
	}
	k.noSync |= m.noSync << i
	return k
}

// view builds the election.View for a viewKey.
func (w *world) view(k *viewKey) election.View {
	c := w.content(k.snap).cluster()
	i := int(k.self)
	v := election.View{
		Now: worldNow, Wall: time.Unix(1_000_000, 0),
		Self:  election.Self{Name: nameOf(i), Tags: w.tags(k, i)},
		Lease: election.LeaseID(k.lease),
		Policy: election.Policy{
			TTL: worldTTL, Margin: w.margin, LoopWait: 10 * time.Second, MaximumLag: 1 << 40, UseRewind: true,
			PrimaryStartTimeout: 300 * time.Second, FailsafeMode: w.cfg.Failsafe,
			Sync: election.SyncPolicy{
				Mode: w.cfg.Mode, Strict: w.cfg.Strict, Nodes: w.cfg.Nodes,
				FailoverTimeout: failoverTimeout,
			},
		},
		Fencer: election.Fencer{Alive: true, Armed: k.tok.armed != 0},
	}
	if w.cfg.NoRestart {
		v.Policy.PrimaryStartTimeout = 0
	}
	// The state omits tokens that have ended. Assuming one for every key that this node has held allows more releases.
	if l := c.Leader; l.Name == nameOf(i) && (leaseID(l.Lease) != k.ghostLease || w.cfg.Bug == BugReleaseByName) {
		v.Fencer.Revision, v.Fencer.Lease = l.ModRevision, l.Lease
	}
	if k.promise != 0 {
		v.Fencer.PromiseUntil = worldNow + time.Second
	}
	v.Store = election.Store{
		Seen: true, SeenAt: time.Second, FreshAt: worldNow - 50*time.Millisecond, FailoverAt: worldNow - time.Second,
		Cluster: c, StatusAt: worldNow,
	}
	w.viewMembers(k, &v)
	w.viewVacancy(k, &v)
	if k.leaderLease.rev != 0 {
		v.LeaderLease = election.LeaderLease{
			Revision: int64(k.leaderLease.rev), Lease: election.LeaseID(k.leaderLease.lease), TTL: worldTTL,
			Sent: w.instant(k.leaderLease.age),
		}
		if k.leaderLease.promised < expired {
			v.LeaderLease.Promised = w.instant(k.leaderLease.promised)
		}
	}
	v.Racing = k.racing != 0
	if k.writing != 0 && w.cfg.Bug != BugSetWhileWriting {
		v.Store.SyncWrite = election.SyncWrite{Sent: true, Over: int64(k.syncRev)}
	}
	v.Failsafe.InFlight = k.round.active != 0
	w.viewLocal(k, &v)
	w.viewJob(k, &v)
	w.viewProbes(k, &v)
	w.viewLeaderHeartbeat(k, &v)
	return v
}

func (w *world) tags(k *viewKey, i int) election.Tags {
	return election.Tags{FailoverPriority: 1, NoSync: k.noSync&(1<<i) != 0}
}

// instant returns a point in time that has the given age.
func (w *world) instant(a age) election.Instant {
	switch a {
	case fresh:
		return worldNow - 100*time.Millisecond
	case overdue:
		return worldNow - worldTTL/2
	case demoteDue:
		return worldNow - (worldTTL - 2*w.margin) - 100*time.Millisecond
	case fenceDue:
		return worldNow - (worldTTL - w.margin) - 100*time.Millisecond
	default:
		return worldNow - worldTTL - 100*time.Millisecond
	}
}

func (w *world) viewMembers(k *viewKey, v *election.View) {
	for j := range w.n {
		p := k.peers[j]
		if j == int(k.self) {
			p = peer{up: flag(k.server == serverStandby || k.server == serverPrimary), data: k.data, lease: k.lease}
			p.role = flag(k.server == serverPrimary)
		}
		m := election.Member{
			Name: nameOf(j), ConnURL: connURL(nameOf(j)), APIURL: apiURL(nameOf(j)), State: election.StateStopped,
			Role: "replica", Version: "4.1.4", PghaVersion: "1", DataID: dataID(j, p.data),
			Lease: election.LeaseID(p.lease), Tags: w.tags(k, j), ModRevision: 1,
		}
		if p.up != 0 {
			m.State = election.StateRunning
		}
		if p.role != 0 {
			m.Role = "primary"
			if k.streams != 0 { // a voter prepares its setting only while it streams on the primary's timeline
				m.Timeline = pgstate.Timeline(k.timeline)
			}
		}
		v.Store.Cluster.Members = append(v.Store.Cluster.Members, m)
	}
}

func (w *world) viewVacancy(k *viewKey, v *election.View) {
	if k.gap.open == 0 {
		return
	}
	v.Store.Vacancy = election.Vacancy{
		Since: worldNow - time.Second, Revision: int64(k.gap.rev), Lease: election.LeaseID(k.gap.lease),
		LeaseExpired: pgstate.Tristate(k.gap.gone),
	}
	if k.gap.waited != 0 {
		v.Store.Vacancy.Since = worldNow - election.VacancyWait(worldTTL, w.margin) - time.Second
	}
}

func (w *world) viewLocal(k *viewKey, v *election.View) {
	l := election.Local{
		Data: election.DataCluster, SystemID: systemID, At: worldNow, Since: worldNow - time.Minute,
		Signal: k.signal != 0, CleanShutdown: pgstate.KnownBool(k.clean != 0), Timeline: pgstate.Timeline(k.timeline),
		LSN: lsnOf(k.end), Upstream: nameOrNone(k.up), UpstreamConnURL: connURL(nameOrNone(k.up)),
		Streaming: k.streams != 0, Divergence: election.Divergence(k.div), DivergenceFor: int64(k.divFor), ConfigRev: 1,
		DataID: dataID(int(k.self), k.data), PromotedCheckpoint: pgstate.Yes,
	}
	switch k.server {
	case serverDown:
		l.Server = election.ServerDown
	case serverStandby:
		l.Server, l.Role, l.Signal = election.ServerRunning, pgstate.RoleStandby, true
	case serverPromoting:
		l.Server, l.Role, l.Signal = election.ServerRunning, pgstate.RoleStandby, true
	case serverPrimary:
		l.Server, l.Role = election.ServerRunning, pgstate.RolePrimary
	default:
		l.Server, l.Role = election.ServerDying, pgstate.RolePrimary
		if w.cfg.Bug == BugDownEarly {
			l.Server = election.ServerDown
		}
	}
	if w.losesWAL() {
		l.Since, l.Restarted = worldNow-time.Second, k.restarted != 0
	}
	if k.end == 0 {
		l.Data, l.SystemID, l.DataID = election.DataEmpty, "", ""
	}
	if k.server == serverPrimary {
		for j := range w.n {
			if k.senders[j] != 0 {
				l.Walsenders = append(l.Walsenders,
					election.Walsender{Name: nameOf(j), State: "streaming", LSN: lsnOf(k.senders[j])})
			}
			if j != int(k.self) && k.absent&(1<<j) == 0 {
				l.Streamed = append(l.Streamed, election.Streamed{Name: nameOf(j), At: worldNow - 100*time.Millisecond})
			}
		}
	}
	if !l.Streaming && k.server == serverStandby {
		l.StreamingLostAt = worldNow - 3*time.Second
	}
	w.viewSync(k, &l)
	v.Local = l
}

func (w *world) viewJob(k *viewKey, v *election.View) {
	kinds := map[jobKind]election.JobKind{
		jobStandby: election.JobStart, jobStart: election.JobStart, jobPromote: election.JobPromote,
		jobDemote: election.JobDemote, jobStop: election.JobStop, jobHandOver: election.JobHandOver,
		jobCompare: election.JobCompare, jobRewind: election.JobRewind, jobClone: election.JobClone,
	}
	if k.job.kind != jobNone {
		v.Job = election.Job{
			Kind: kinds[k.job.kind], Since: worldNow - time.Second,
			Writable: k.job.kind == jobStart || k.job.kind == jobPromote, Cancelling: k.job.cancel != 0,
			For: int64(k.job.forRev),
		}
		if k.job.kind == jobClone {
			v.Job.Peer = nameOrNone(k.job.arg)
		}
	}
	if k.handFail != 0 {
		v.Results = append(v.Results, election.JobResult{
			Kind: election.JobHandOver, At: worldNow - time.Second, Err: "failed", Class: election.ClassOther,
			Failures: 1, For: int64(k.handFail),
		})
	}
}

func (w *world) viewProbes(k *viewKey, v *election.View) {
	if k.probes.state == 0 {
		return
	}
	v.Probes = election.Probes{StartedAt: worldNow - 200*time.Millisecond, DoneAt: worldNow - 100*time.Millisecond}
	for j := range w.n {
		if j == int(k.self) {
			continue
		}
		a := k.probes.ans[j]
		p := election.Probe{Name: nameOf(j)}
		if a.ok != 0 {
			p = election.Probe{
				Name: nameOf(j), Responded: true, Role: pgstate.RoleStandby, Timeline: pgstate.Timeline(a.timeline),
				LSN: lsnOf(a.length), Priority: 1, WatchdogFailed: a.barred != 0, Lost: int64(a.lost),
			}
			if a.role != 0 {
				p.Role = pgstate.RolePrimary
			}
		}
		v.Probes.Responses = append(v.Probes.Responses, p)
	}
}

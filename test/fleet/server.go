package main

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"time"

	"github.com/pgha/pgha/internal/base/buildinfo"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/wal"
)

const systemID = 7_500_000_000_000_000_001

// postgresState is a fake PostgreSQL server. Its standbys never lag or diverge.
type postgresState struct {
	data               election.DataState
	standby, clean     bool
	starts             int
	upstream           string
	timeline, reserved pgstate.Timeline
	lsn                pgstate.LSN // as of the last time that it wrote or streamed
	slots              []string
}

// source returns the running primary that this standby streams from, or nil. The caller must hold the lock.
func (n *node) source() *node {
	up := n.g.node(n.pg.upstream)
	if up == nil || n.fence.Postmaster == 0 || !n.pg.standby || up.fence.Postmaster == 0 || up.pg.standby {
		return nil
	}
	return up
}

// position brings the server up to date, and returns the end of its WAL. The caller must hold the lock.
func (n *node) position() pgstate.LSN {
	if up := n.source(); up != nil {
		n.pg.lsn, n.pg.timeline = up.position(), up.pg.timeline
	} else if n.fence.Postmaster != 0 && !n.pg.standby && n.g.busy {
		n.pg.lsn = 1<<32 + pgstate.LSN(time.Since(n.g.born).Milliseconds())*8
	}
	return n.pg.lsn
}

// server implements member.Server.
type server struct{ n *node }

func (s server) change(do func(pg *postgresState)) {
	s.n.g.mu.Lock()
	defer s.n.g.mu.Unlock()
	do(&s.n.pg)
}

func (s server) Observe(_ context.Context, found *member.Observation) (complete func()) {
	published := false
	s.n.withFacts(func() {
		published = s.n.Known.Cluster.Initialize.SystemID != "" && s.n.Job.Kind == election.JobNone
	})
	s.change(func(pg *postgresState) {
		if pg.data == election.DataPartial && published { // the response to the publication was lost
			pg.data = election.DataCluster
		}
		if found.Data, found.NewCluster = pg.data, pg.data == election.DataPartial; pg.data != election.DataCluster {
			return
		}
		found.DataID, found.Signal = s.n.incarnation, pg.standby
		if found.Postmaster != 0 && found.Postmaster == s.n.fence.Postmaster {
			found.Ready, found.Response, found.Sync.Known = postgres.Accepting, s.response(), true
			return
		}
		found.Control = &wal.ControlData{SystemID: systemID, State: wal.InProduction, Timeline: pg.timeline, Checkpoint: pg.lsn}
		if pg.clean && !pg.standby {
			found.Control.State = wal.ShutDown
		}
	})
	return func() { s.n.ObserveSlots(found, s.n.runtime.Now()) }
}

// response returns the result of the agent's monitoring query. The caller must hold the lock.
func (s server) response() *postgres.Observation {
	n := s.n
	lsn := n.position()
	o := &postgres.Observation{
		Role: pgstate.RolePrimary, SystemID: systemID, Timeline: n.pg.timeline, CheckpointTimeline: n.pg.timeline,
		StartTime: time.Unix(int64(n.fence.Postmaster), 0), CheckpointerPID: n.fence.Postmaster, FlushLSN: lsn, RedoLSN: lsn,
	}
	for _, name := range n.pg.slots {
		active := slices.ContainsFunc(n.g.nodes, func(o *node) bool { return o.source() == n && pgstate.SlotName(o.name) == name })
		o.Slots = append(o.Slots, pgstate.Slot{Name: name, Physical: true, Active: active, RestartLSN: lsn, WALStatus: "reserved"})
	}
	for _, other := range n.g.nodes {
		if other.source() == n {
			o.Replication = append(o.Replication,
				postgres.WalSender{PID: other.index + 1, ApplicationName: other.name, State: "streaming", SentLSN: lsn, FlushLSN: lsn})
		}
	}
	if n.pg.standby {
		o.Role, o.FlushLSN, o.ReceiveLSN, o.ReplayLSN, o.StartupWait = pgstate.RoleStandby, 0, lsn, lsn, "RecoveryWalStream"
	}
	if n.source() != nil {
		o.WalReceiver = &postgres.WalReceiver{PID: 1, Status: "streaming", LatestEndLSN: lsn}
	}
	return o
}

func (s server) Describe(v *election.View, positions bool) []byte {
	n, l := s.n, &v.Local
	m := election.Member{
		ConnURL: "postgres://" + n.address() + ":5432/postgres", APIURL: v.Self.APIURL, Version: buildinfo.PatroniVersion,
		PghaVersion: "0.1.0", Incarnation: n.incarnation, DataID: l.DataID, Role: v.Policy.PublishedRole(l, v.LeaderLease.Held()),
	}
	n.withFacts(func() { m.State = v.Policy.PublishedState(n.Doing, l, v.Results) })
	if l.Server != election.ServerRunning {
		m.DownTimeline = l.Timeline
		return dcs.EncodeMember(dcs.MemberData{Member: m})
	}
	if m.Timeline = l.Timeline; l.Streaming {
		m.ReplicationState = "streaming"
	}
	if positions {
		if m.XlogLocation = l.LSN; l.Role == pgstate.RoleStandby {
			m.ReceiveLSN, m.ReplayLSN = l.LSN, l.LSN
		}
	}
	return dcs.EncodeMember(dcs.MemberData{Member: m})
}

func (s server) Status(v *election.View, optime pgstate.LSN) election.Status {
	status := dcs.WithOptime(v.Store.Cluster.Status, optime)
	s.n.withFacts(func() { s.n.PublishSlots(&status, v.Now) })
	return status
}

func (s server) SetSlots(_ context.Context, c pgstate.SlotChanges) error {
	s.change(func(pg *postgresState) {
		pg.slots = slices.DeleteFunc(pg.slots, func(name string) bool { return slices.Contains(c.Drop, name) })
		for _, slot := range c.Create {
			pg.slots = append(pg.slots, slot.Name)
		}
	})
	return nil
}

func (s server) History(*election.View) (rows []election.TimelineRecord, err error) {
	s.change(func(*postgresState) { rows = slices.Clone(s.n.g.history) })
	return rows, nil
}

func (s server) Configure(_ *election.View, _ bool, up member.Upstream) (changed member.Changed, err error) {
	s.change(func(pg *postgresState) { changed.Files, pg.upstream = pg.upstream != up.Name, up.Name })
	return changed, nil
}

func (s server) ReserveTimeline(_ context.Context, _, next pgstate.Timeline) error {
	s.change(func(pg *postgresState) { pg.reserved = next })
	return nil
}

func (s server) Control() (c member.Control, err error) {
	s.change(func(pg *postgresState) {
		c = member.Control{ShutDown: pg.clean && !pg.standby, Checkpoint: pg.lsn, Timeline: pg.timeline}
	})
	return c, nil
}

func (s server) ShutdownEnd() (pgstate.LSN, error) {
	c, err := s.Control()
	return c.Checkpoint, err
}

func (s server) WALEnd(context.Context, pgstate.LSN) (pgstate.LSN, error) { return s.ShutdownEnd() }

func (s server) Init(context.Context) error {
	s.change(func(pg *postgresState) {
		pg.data, pg.timeline, pg.lsn, s.n.g.leader = election.DataPartial, 1, 1<<32, s.n
	})
	return nil
}

func (s server) Finish() error {
	s.change(func(pg *postgresState) { pg.data = election.DataCluster })
	return nil
}

func (s server) Clone(context.Context, *election.View, election.Clone) error {
	s.change(func(pg *postgresState) {
		from := s.n.g.leader
		pg.data, pg.standby, pg.lsn, pg.timeline = election.DataCluster, true, from.position(), from.pg.timeline
	})
	return nil
}

func (s server) Rewind(ctx context.Context, v *election.View, _ election.Rewind) error {
	return s.Clone(ctx, v, election.Clone{})
}

func (server) NewCluster() (member.NewCluster, error) {
	return member.NewCluster{SystemID: strconv.Itoa(systemID), Timeline: 1, Config: config.DefaultDynamic().Raw}, nil
}

func (s server) StopCleanly(ctx context.Context) error { return fakeFencer(s).Stop(ctx, fencer.Fast) }

func (server) Compare(context.Context, *election.View, election.Member) (member.Comparison, error) {
	return member.Comparison{Verdict: election.DivergenceNone}, nil
}

func (server) MayFollow(context.Context, *election.View, election.Follow) (member.Comparison, error) {
	return member.Comparison{Verdict: election.DivergenceNone}, nil
}

func (server) WhileCheckpointing(ctx context.Context, timeout time.Duration, _ func() bool) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, timeout)
}

// Only the synchronous modes and standby clusters use these methods.

func (server) SetSync(context.Context, pgstate.SyncSetting) (member.SyncProof, error) {
	return member.SyncProof{}, errors.ErrUnsupported
}

func (server) LoadSync(context.Context, pgstate.SyncSetting, []string) (bool, error) {
	return false, errors.ErrUnsupported
}

func (server) Freeze(context.Context, member.Freezing) (member.Frozen, bool, error) {
	return member.Frozen{}, false, errors.ErrUnsupported
}

func (server) Preload(context.Context, pgstate.SyncSetting) (member.SyncProof, error) {
	return member.SyncProof{}, errors.ErrUnsupported
}

func (server) Admit(context.Context, postgres.Observation) ([]string, error) { return nil, nil }
func (server) LastObservation() *postgres.Observation                        { return &postgres.Observation{} }
func (server) CanAdmit(postgres.Observation) bool                            { return false }
func (server) SetPreloaded(postgres.Incarnation)                             {}
func (server) Preloaded(postgres.Incarnation) bool                           { return false }
func (server) CopyRemote(context.Context, election.Source) error             { return errors.ErrUnsupported }

func (server) OwnConfig() ([]byte, error) { return nil, errors.ErrUnsupported }

// The remaining methods have nothing to do.

func (server) StartSpec(s fencer.StartSpec, _ bool) (fencer.StartSpec, error) { return s, nil }

func (server) StartWithFallback(_ context.Context, start, _ func() error) error { return start() }

func (server) Classify(error) (election.FailureClass, time.Duration)                { return election.ClassOther, 0 }
func (server) BeforeStandby(context.Context, *election.View, member.Upstream) error { return nil }
func (server) CouldFollow(context.Context, *election.View, election.Member) error   { return nil }
func (server) CanRewind(context.Context, *election.View, election.Rewind) error     { return nil }
func (server) CanClone(context.Context, *election.View, election.Clone) error       { return nil }
func (server) SaveUnarchived(context.Context, *election.View) error                 { return nil }

func (server) Config() ([]byte, int64)                          { return nil, 0 }
func (server) StreamName(string) string                         { return "" }
func (server) Applied(member.Changed)                           {}
func (server) KeepUpstream(member.Upstream) error               { return nil }
func (server) Unfreeze() error                                  { return nil }
func (server) RenewFencer(context.Context)                      {}
func (server) Accepts(context.Context) bool                     { return true }
func (server) Started()                                         {}
func (server) ReplayFailure() error                             { return nil }
func (server) StartFailure() error                              { return fencer.ErrNotRunning }
func (server) BeforePromotion(context.Context) error            { return nil }
func (server) AwaitPromotion(context.Context) error             { return nil }
func (server) BeforeStop(context.Context)                       {}
func (server) Checkpoint(context.Context) error                 { return nil }
func (server) StopTimeout() time.Duration                       { return time.Minute }
func (server) FlushedLSN(context.Context) (pgstate.LSN, error)  { return 0, nil }
func (server) StopLimit() time.Duration                         { return 0 }
func (server) StopHangs() bool                                  { return false }
func (server) Responds(context.Context) bool                    { return true }
func (server) CanRestart(context.Context, *election.View) error { return nil }
func (server) CanArchive(context.Context) error                 { return nil }
func (server) ArchiveAll(context.Context, bool) error           { return nil }
func (server) Populate(context.Context) error                   { return nil }
func (server) CanInit(context.Context) error                    { return nil }

package member

import (
	"context"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/postgres"
)

// The parts reach their environment only through the types in this file. Each method releases the lock for the duration
// of the call, even if the call seems quick: an implementation may read a file, log, or take the lock itself.

// adapter connects the member to the implementation of an interface.
type adapter[T any] struct {
	mu   *stateLock
	impl T
}

type (
	store     adapter[Store]
	peers     adapter[Peers]
	reporter  adapter[Reporter]
	hooks     adapter[Hooks]
	stopHooks adapter[StopHooks]
	restorer  adapter[Restorer]
	upgrader  adapter[Upgrader]
	server    adapter[Server]
)

func (s store) Load(ctx context.Context) (election.Cluster, error) {
	defer s.mu.release().Lock()
	return s.impl.Load(ctx)
}

func (s store) Grant(ctx context.Context, ttl time.Duration) (dcs.Grant, error) {
	defer s.mu.release().Lock()
	return s.impl.Grant(ctx, ttl)
}

func (s store) KeepAlive(ctx context.Context, id election.LeaseID) (dcs.KeepAlive, error) {
	defer s.mu.release().Lock()
	return s.impl.KeepAlive(ctx, id)
}

func (s store) LeaseGone(ctx context.Context, id election.LeaseID) (bool, error) {
	defer s.mu.release().Lock()
	return s.impl.LeaseGone(ctx, id)
}

func (s store) Prove(ctx context.Context) (dcs.Proof, error) {
	defer s.mu.release().Lock()
	return s.impl.Prove(ctx)
}

func (s store) Apply(ctx context.Context, txn dcs.Txn) (dcs.TxnResult, error) {
	defer s.mu.release().Lock()
	return s.impl.Apply(ctx, txn)
}

func (s store) WhyNot(ctx context.Context, txn dcs.Txn) error {
	defer s.mu.release().Lock()
	return s.impl.WhyNot(ctx, txn)
}

func (p peers) Probe(ctx context.Context, others []election.Member) []election.Probe {
	defer p.mu.release().Lock()
	return p.impl.Probe(ctx, others)
}

func (p peers) SendHeartbeat(ctx context.Context, leader election.Member, h Heartbeat) election.HeartbeatResult {
	defer p.mu.release().Lock()
	return p.impl.SendHeartbeat(ctx, leader, h)
}

func (p peers) RequestPromises(
	ctx context.Context, v *election.View, round uint64, members []election.FailsafeMember, timeout time.Duration,
) string {
	defer p.mu.release().Lock()
	return p.impl.RequestPromises(ctx, v, round, members, timeout)
}

func (p peers) Candidate(ctx context.Context, m election.Member, manual bool) error {
	defer p.mu.release().Lock()
	return p.impl.Candidate(ctx, m, manual)
}

func (p peers) Replayed(ctx context.Context, m election.Member) (pgstate.LSN, error) {
	defer p.mu.release().Lock()
	return p.impl.Replayed(ctx, m)
}

func (p peers) CaughtUp(ctx context.Context, m election.Member, end pgstate.LSN) error {
	defer p.mu.release().Lock()
	return p.impl.CaughtUp(ctx, m, end)
}

func (r reporter) Result(what string) {
	defer r.mu.release().Lock()
	r.impl.Result(what)
}

func (r reporter) Happened(id, what string) {
	defer r.mu.release().Lock()
	r.impl.Happened(id, what)
}

func (r reporter) Refused(why string) {
	defer r.mu.release().Lock()
	r.impl.Refused(why)
}

func (r reporter) Reply(command uint64, outcome string) {
	defer r.mu.release().Lock()
	r.impl.Reply(command, outcome)
}

func (r reporter) JobStarts(job election.Job) {
	defer r.mu.release().Lock()
	r.impl.JobStarts(job)
}

func (r reporter) JobEnds(job election.Job, before pgstate.Role, took time.Duration, err error) {
	defer r.mu.release().Lock()
	r.impl.JobEnds(job, before, took, err)
}

func (r reporter) JobAdvances(bytes int64) {
	defer r.mu.release().Lock()
	r.impl.JobAdvances(bytes)
}

func (r reporter) Publish() {
	defer r.mu.release().Lock()
	r.impl.Publish()
}

// decide evaluates the rules, which need only v, and passes the plan to Hooks.Decided.
func (h hooks) decide(v *election.View) election.Plan {
	defer h.mu.release().Lock()
	p := election.DecideOn(v)
	h.impl.Decided(v, &p)
	return p
}

func (h hooks) AfterActions(ctx context.Context, v *election.View, p *election.Plan) (time.Duration, error) {
	defer h.mu.release().Lock()
	return h.impl.AfterActions(ctx, v, p)
}

func (h stopHooks) Prepare(ctx context.Context, stop PlannedStop) error {
	defer h.mu.release().Lock()
	return h.impl.Prepare(ctx, stop)
}

func (h stopHooks) Hold(ctx context.Context, stop PlannedStop) error {
	defer h.mu.release().Lock()
	return h.impl.Hold(ctx, stop)
}

func (h stopHooks) End(stop PlannedStop, err error) {
	defer h.mu.release().Lock()
	h.impl.End(stop, err)
}

func (r restorer) CanRestore(ctx context.Context, v *election.View) error {
	defer r.mu.release().Lock()
	return r.impl.CanRestore(ctx, v)
}

func (r restorer) BeginRestore(restore election.Restore) error {
	defer r.mu.release().Lock()
	return r.impl.BeginRestore(restore)
}

func (r restorer) PrepareData(ctx context.Context, damaged bool) error {
	defer r.mu.release().Lock()
	return r.impl.PrepareData(ctx, damaged)
}

func (r restorer) AwaitTarget(ctx context.Context) (bool, bool, error) {
	defer r.mu.release().Lock()
	return r.impl.AwaitTarget(ctx)
}

func (r restorer) EndRestore() error {
	defer r.mu.release().Lock()
	return r.impl.EndRestore()
}

func (u upgrader) CanConvert(upgrade election.Upgrade) error {
	defer u.mu.release().Lock()
	return u.impl.CanConvert(upgrade)
}

func (u upgrader) Convert(ctx context.Context, upgrade election.Upgrade) error {
	defer u.mu.release().Lock()
	return u.impl.Convert(ctx, upgrade)
}

func (u upgrader) EndUpgrade(ctx context.Context, install bool) error {
	defer u.mu.release().Lock()
	return u.impl.EndUpgrade(ctx, install)
}

func (u upgrader) Reuse(
	ctx context.Context, upgrade election.Upgrade, leader election.Member, confirm func() error,
) error {
	defer u.mu.release().Lock()
	return u.impl.Reuse(ctx, upgrade, leader, locked(u.mu, confirm))
}

func (u upgrader) ForgetReuse() error {
	defer u.mu.release().Lock()
	return u.impl.ForgetReuse()
}

func (u upgrader) UsePrograms(ctx context.Context, major int) error {
	defer u.mu.release().Lock()
	return u.impl.UsePrograms(ctx, major)
}

func (s server) Configure(v *election.View, standby bool, up Upstream) (Changed, error) {
	defer s.mu.release().Lock()
	return s.impl.Configure(v, standby, up)
}

func (s server) StreamName(upstream string) string {
	defer s.mu.release().Lock()
	return s.impl.StreamName(upstream)
}

func (s server) Applied(changed Changed) {
	defer s.mu.release().Lock()
	s.impl.Applied(changed)
}

func (s server) KeepUpstream(up Upstream) error {
	defer s.mu.release().Lock()
	return s.impl.KeepUpstream(up)
}

func (s server) SetSync(ctx context.Context, setting pgstate.SyncSetting) (SyncProof, error) {
	defer s.mu.release().Lock()
	return s.impl.SetSync(ctx, setting)
}

func (s server) LoadSync(ctx context.Context, setting pgstate.SyncSetting, ahead []string) (bool, error) {
	defer s.mu.release().Lock()
	return s.impl.LoadSync(ctx, setting, ahead)
}

func (s server) Freeze(ctx context.Context, rec Freezing) (Frozen, bool, error) {
	defer s.mu.release().Lock()
	return s.impl.Freeze(ctx, rec)
}

func (s server) Unfreeze() error {
	defer s.mu.release().Lock()
	return s.impl.Unfreeze()
}

func (s server) ReserveTimeline(ctx context.Context, current, next pgstate.Timeline) error {
	defer s.mu.release().Lock()
	return s.impl.ReserveTimeline(ctx, current, next)
}

func (s server) RenewFencer(ctx context.Context) {
	defer s.mu.release().Lock()
	s.impl.RenewFencer(ctx)
}

func (s server) StartSpec(spec fencer.StartSpec, local bool) (fencer.StartSpec, error) {
	defer s.mu.release().Lock()
	return s.impl.StartSpec(spec, local)
}

func (s server) StartWithFallback(ctx context.Context, start, write func() error) error {
	defer s.mu.release().Lock()
	return s.impl.StartWithFallback(ctx, locked(s.mu, start), locked(s.mu, write))
}

func (s server) Accepts(ctx context.Context) bool {
	defer s.mu.release().Lock()
	return s.impl.Accepts(ctx)
}

func (s server) Started() {
	defer s.mu.release().Lock()
	s.impl.Started()
}

func (s server) StartFailure() error {
	defer s.mu.release().Lock()
	return s.impl.StartFailure()
}

func (s server) ReplayFailure() error {
	defer s.mu.release().Lock()
	return s.impl.ReplayFailure()
}

func (s server) BeforeStandby(ctx context.Context, v *election.View, up Upstream) error {
	defer s.mu.release().Lock()
	return s.impl.BeforeStandby(ctx, v, up)
}

func (s server) BeforePromotion(ctx context.Context) error {
	defer s.mu.release().Lock()
	return s.impl.BeforePromotion(ctx)
}

func (s server) AwaitPromotion(ctx context.Context) error {
	defer s.mu.release().Lock()
	return s.impl.AwaitPromotion(ctx)
}

func (s server) BeforeStop(ctx context.Context) {
	defer s.mu.release().Lock()
	s.impl.BeforeStop(ctx)
}

func (s server) Checkpoint(ctx context.Context) error {
	defer s.mu.release().Lock()
	return s.impl.Checkpoint(ctx)
}

func (s server) FlushedLSN(ctx context.Context) (pgstate.LSN, error) {
	defer s.mu.release().Lock()
	return s.impl.FlushedLSN(ctx)
}

func (s server) StopCleanly(ctx context.Context) error {
	defer s.mu.release().Lock()
	return s.impl.StopCleanly(ctx)
}

func (s server) StopTimeout() time.Duration {
	defer s.mu.release().Lock()
	return s.impl.StopTimeout()
}

func (s server) StopLimit() time.Duration {
	defer s.mu.release().Lock()
	return s.impl.StopLimit()
}

func (s server) WhileCheckpointing(
	ctx context.Context, timeout time.Duration, abort func() bool,
) (context.Context, context.CancelFunc) {
	defer s.mu.release().Lock()
	ctx, cancel := s.impl.WhileCheckpointing(ctx, timeout, locked(s.mu, abort))
	return ctx, func() { s.mu.without(cancel) }
}

func (s server) StopHangs() bool {
	defer s.mu.release().Lock()
	return s.impl.StopHangs()
}

func (s server) Responds(ctx context.Context) bool {
	defer s.mu.release().Lock()
	return s.impl.Responds(ctx)
}

func (s server) CanRestart(ctx context.Context, v *election.View) error {
	defer s.mu.release().Lock()
	return s.impl.CanRestart(ctx, v)
}

func (s server) Control() (Control, error) {
	defer s.mu.release().Lock()
	return s.impl.Control()
}

func (s server) ShutdownEnd() (pgstate.LSN, error) {
	defer s.mu.release().Lock()
	return s.impl.ShutdownEnd()
}

func (s server) Compare(ctx context.Context, v *election.View, with election.Member) (Comparison, error) {
	defer s.mu.release().Lock()
	return s.impl.Compare(ctx, v, with)
}

func (s server) MayFollow(ctx context.Context, v *election.View, act election.Follow) (Comparison, error) {
	defer s.mu.release().Lock()
	return s.impl.MayFollow(ctx, v, act)
}

func (s server) CouldFollow(ctx context.Context, v *election.View, m election.Member) error {
	defer s.mu.release().Lock()
	return s.impl.CouldFollow(ctx, v, m)
}

func (s server) CanRewind(ctx context.Context, v *election.View, act election.Rewind) error {
	defer s.mu.release().Lock()
	return s.impl.CanRewind(ctx, v, act)
}

func (s server) CanClone(ctx context.Context, v *election.View, act election.Clone) error {
	defer s.mu.release().Lock()
	return s.impl.CanClone(ctx, v, act)
}

func (s server) SaveUnarchived(ctx context.Context, v *election.View) error {
	defer s.mu.release().Lock()
	return s.impl.SaveUnarchived(ctx, v)
}

func (s server) CanArchive(ctx context.Context) error {
	defer s.mu.release().Lock()
	return s.impl.CanArchive(ctx)
}

func (s server) ArchiveAll(ctx context.Context, last bool) error {
	defer s.mu.release().Lock()
	return s.impl.ArchiveAll(ctx, last)
}

func (s server) Rewind(ctx context.Context, v *election.View, act election.Rewind) error {
	defer s.mu.release().Lock()
	return s.impl.Rewind(ctx, v, act)
}

func (s server) Clone(ctx context.Context, v *election.View, act election.Clone) error {
	defer s.mu.release().Lock()
	return s.impl.Clone(ctx, v, act)
}

func (s server) Init(ctx context.Context) error {
	defer s.mu.release().Lock()
	return s.impl.Init(ctx)
}

func (s server) CopyRemote(ctx context.Context, from election.Source) error {
	defer s.mu.release().Lock()
	return s.impl.CopyRemote(ctx, from)
}

func (s server) Populate(ctx context.Context) error {
	defer s.mu.release().Lock()
	return s.impl.Populate(ctx)
}

func (s server) Finish() error {
	defer s.mu.release().Lock()
	return s.impl.Finish()
}

func (s server) NewCluster() (NewCluster, error) {
	defer s.mu.release().Lock()
	return s.impl.NewCluster()
}

func (s server) CanInit(ctx context.Context) error {
	defer s.mu.release().Lock()
	return s.impl.CanInit(ctx)
}

func (s server) LastObservation() *postgres.Observation {
	defer s.mu.release().Lock()
	return s.impl.LastObservation()
}

func (s server) CanAdmit(o postgres.Observation) bool {
	defer s.mu.release().Lock()
	return s.impl.CanAdmit(o)
}

func (s server) Admit(ctx context.Context, o postgres.Observation) ([]string, error) {
	defer s.mu.release().Lock()
	return s.impl.Admit(ctx, o)
}

func (s server) Preload(ctx context.Context, setting pgstate.SyncSetting) (SyncProof, error) {
	defer s.mu.release().Lock()
	return s.impl.Preload(ctx, setting)
}

func (s server) SetPreloaded(run postgres.Incarnation) {
	defer s.mu.release().Lock()
	s.impl.SetPreloaded(run)
}

func (s server) Preloaded(run postgres.Incarnation) bool {
	defer s.mu.release().Lock()
	return s.impl.Preloaded(run)
}

func (s server) SetSlots(ctx context.Context, c pgstate.SlotChanges) error {
	defer s.mu.release().Lock()
	return s.impl.SetSlots(ctx, c)
}

func (s server) Status(v *election.View, optime pgstate.LSN) election.Status {
	defer s.mu.release().Lock()
	return s.impl.Status(v, optime)
}

func (s server) History(v *election.View) ([]election.TimelineRecord, error) {
	defer s.mu.release().Lock()
	return s.impl.History(v)
}

func (s server) Config() ([]byte, int64) {
	defer s.mu.release().Lock()
	return s.impl.Config()
}

func (s server) OwnConfig() ([]byte, error) {
	defer s.mu.release().Lock()
	return s.impl.OwnConfig()
}

func (s server) Observe(ctx context.Context, seen *Observation) func() {
	defer s.mu.release().Lock()
	return s.impl.Observe(ctx, seen)
}

func (s server) WALEnd(ctx context.Context, known pgstate.LSN) (pgstate.LSN, error) {
	defer s.mu.release().Lock()
	return s.impl.WALEnd(ctx, known)
}

func (s server) Describe(v *election.View, positions bool) []byte {
	defer s.mu.release().Lock()
	return s.impl.Describe(v, positions)
}

func (s server) Classify(err error) (election.FailureClass, time.Duration) {
	defer s.mu.release().Lock()
	return s.impl.Classify(err)
}

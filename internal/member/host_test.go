package member

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
)

// host is a fake for tests that run over time. Its fencer keeps a token and rejects requests like the real one, and its
// data can be overwritten.
type host struct {
	*machine
	reporter *recorder
	// state is the fencer's state, guarded by the machine's lock.
	state fencer.State
	// during holds callbacks that run during a server operation.
	during map[string]func()
}

// onHost returns member a with a running standby and the short TTL.
func onHost(t *testing.T) (*Member, *host) {
	t.Helper()
	m, p := withServer(t)
	h := &host{machine: p, reporter: &recorder{replies: map[uint64]string{}}, state: fencer.State{PID: 1}, during: map[string]func(){}}
	m.server.impl = h
	m.reporter.impl = h.reporter
	m.facts.Policy.TTL = ttl
	m.facts.Local = election.Local{
		Data: election.DataCluster, SystemID: systemID, Server: election.ServerRunning, Role: pgstate.RoleStandby,
		Timeline: 1,
	}
	h.connect(func(*fencer.State) {})
	return m, h
}

// asPrimary returns member a as the leader, with a primary and an armed fencer.
func asPrimary(t *testing.T) (*Member, *host) {
	t.Helper()
	m, h := onHost(t)
	lead(t, m, "a")
	m.see(t)
	m.facts.Local.Role = pgstate.RolePrimary
	h.connect(func(st *fencer.State) { st.Primary = true })
	if _, err := held(m, m.deadline.ensureArmed)(t.Context()); err != nil {
		t.Fatal(err)
	}
	return m, h
}

// asStandby returns member a as a standby of b.
func asStandby(t *testing.T) (*Member, *host) {
	t.Helper()
	m, h := onHost(t)
	write(t, m, dcs.AcquireLeader("b", 0, election.Cluster{}, election.LeaderEpoch{Epoch: 1, Holder: "b"}, nil), dcs.PutMember("b", 0, []byte("{}")))
	return m, h
}

// passKey gives the leader key to another member, or deletes it if the name is empty. Member a does not observe the
// change.
func passKey(t *testing.T, m *Member, to string) {
	t.Helper()
	op := dcs.Op{Key: dcs.KeyLeader, Value: []byte(to), Delete: to == ""}
	if res, err := m.store.impl.Apply(t.Context(), dcs.Txn{Then: []dcs.Op{op}}); err != nil || !res.Done {
		t.Errorf("could not give the leader key to %q: %v", to, err)
	}
}

// leaderKey reads the key from the store without updating member a.
func leaderKey(t *testing.T, m *Member) election.Leader {
	t.Helper()
	c, err := m.store.impl.Load(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return c.Leader
}

// pass advances the synctest clock and waits until all goroutines are blocked.
func pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func (h *host) with(fn func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	fn()
}

// connect changes the fencer's state and reconnects the member.
func (h *host) connect(change func(*fencer.State)) {
	h.with(func() { change(&h.state) })
	h.m.Fencer.Connected(h, h.fence())
}

// fence returns the fencer's current state.
func (h *host) fence() (st fencer.State) {
	h.with(func() { st = h.state })
	st.Postmaster = int(h.pid.Load())
	return st
}

// fail makes an operation fail from now on. Nil clears the failure.
func (h *host) fail(what string, err error) { h.with(func() { h.fails[what] = err }) }

func (h *host) failure(what string) (err error) {
	h.with(func() { err = h.fails[what] })
	return err
}

func (h *host) work(what string) error {
	if happens := h.during[what]; happens != nil {
		happens()
	}
	return h.do(what)
}

// Methods of FencerClient.

func (h *host) State(context.Context) (fencer.State, error) { return h.fence(), nil }

func (h *host) Arm(_ context.Context, t fencer.Token) (err error) {
	h.with(func() {
		if err = h.fails["arm"]; err == nil {
			h.state.Armed, h.state.Token, h.state.LastArm = true, t, t.Arm
		}
	})
	return err
}

func (h *host) Renew(_ context.Context, arm uint64, revision int64, until time.Duration) (err error) {
	h.with(func() {
		t := &h.state.Token
		if err = h.fails["renew"]; !h.state.Armed || t.Arm != arm {
			err = fencer.ErrArmMismatch
		}
		if err == nil {
			t.LeaderRevision, t.Until = revision, max(t.Until, until)
		}
	})
	return err
}

func (h *host) Disarm(context.Context, uint64) error {
	if st := h.fence(); st.Postmaster != 0 && (st.Primary || st.Promoted) && st.Policy != fencer.PolicyObserve {
		return fencer.ErrWritable
	}
	h.with(func() { h.state.Armed = false })
	return nil
}

func (h *host) SetPolicy(_ context.Context, p fencer.Policy) error {
	err := h.do(string(p))
	if err == nil {
		h.with(func() { h.state.Policy = p })
	}
	return err
}

func (h *host) Start(_ context.Context, spec fencer.StartSpec) (int, error) {
	what := "standby"
	if spec.Primary {
		what = "primary"
	}
	if st := h.fence(); spec.Primary && (!st.Armed || st.Token.Arm != spec.Arm) {
		return 0, fencer.ErrArmMismatch
	}
	if err := h.do(what); err != nil {
		return 0, err
	}
	h.with(func() { h.state.Primary, h.state.Promoted = spec.Primary, false })
	h.pid.Store(8)
	return 8, nil
}

func (h *host) Signal(context.Context, syscall.Signal) error { return h.do("reload") }

// Methods of Server.

func (h *host) SaveUnarchived(context.Context, *election.View) error { return h.work("archive") }

func (h *host) CanRewind(context.Context, *election.View, election.Rewind) error {
	return h.failure("can")
}

func (h *host) CanClone(context.Context, *election.View, election.Clone) error {
	return h.failure("can")
}

func (h *host) MayFollow(context.Context, *election.View, election.Follow) (Comparison, error) {
	return h.compare()
}

func (h *host) Classify(err error) (election.FailureClass, time.Duration) {
	switch {
	case errors.Is(err, context.Canceled):
		return election.ClassCanceled, 0
	case errors.Is(err, errRefused):
		return election.ClassRefused, time.Minute
	}
	return election.ClassOther, 0
}

var errRefused = errors.New("refused")

func (h *host) Rewind(context.Context, *election.View, election.Rewind) error {
	return h.work("rewind")
}

func (h *host) Clone(context.Context, *election.View, election.Clone) error { return h.work("clone") }

func (h *host) CanRestart(context.Context, *election.View) error                 { return h.failure("can") }
func (h *host) BeforeStandby(context.Context, *election.View, Upstream) error    { return nil }
func (h *host) StartWithFallback(_ context.Context, start, _ func() error) error { return start() }
func (h *host) Accepts(context.Context) bool                                     { return h.failure("accept") == nil }

func (h *host) Responds(context.Context) bool { return h.failure("answer") == nil }

func (h *host) Unfreeze() error                                    { return h.do("unfreeze") }
func (h *host) StartFailure() error                                { return errBroken }
func (h *host) ReplayFailure() error                               { return h.failure("replay") }
func (h *host) StreamName(string) string                           { return "" }
func (h *host) Applied(Changed)                                    {}
func (h *host) Status(*election.View, pgstate.LSN) election.Status { return election.Status{} }

// recorder records the reports about jobs and commands.
type recorder struct {
	noReporter
	mu      sync.Mutex
	jobs    []string
	replies map[uint64]string
}

func (d *recorder) note(what string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.jobs = append(d.jobs, what)
}

func (d *recorder) JobAdvances(int64) {}

func (d *recorder) JobStarts(job election.Job) { d.note(string(job.Kind) + " starts") }

func (d *recorder) JobEnds(job election.Job, _ pgstate.Role, _ time.Duration, _ error) {
	d.note(string(job.Kind) + " ends")
}

func (d *recorder) Reply(id uint64, outcome string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if _, given := d.replies[id]; !given {
		d.replies[id] = outcome
	}
}

func (d *recorder) reports() string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return strings.Join(d.jobs, ", ")
}

func (d *recorder) replied() map[uint64]string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return maps.Clone(d.replies)
}

// outcome returns the result of the last job of a kind.
func outcome(m *Member, kind election.JobKind) (res election.JobResult, ended bool) {
	results := m.latest().Results
	if i := slices.IndexFunc(results, func(r election.JobResult) bool { return r.Kind == kind }); i >= 0 {
		return results[i], true
	}
	return res, false
}

// execute runs an action and waits one second.
func execute(m *Member, act election.Action) {
	held(m, m.executor.execute)(m.latest(), &election.Plan{Actions: []election.Action{act}})
	pass(time.Second)
}

package member

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/scaled"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/memory"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
)

// machine is a fake PostgreSQL server with its fencer. Requests succeed unless a test configures otherwise.
type machine struct {
	serving
	*quietFencer
	m   *Member
	pid atomic.Int64
	mu  sync.Mutex
	// did lists the requests in order, ignored those without an effect, and fails those that fail.
	did, ignored []string
	fails        map[string]error
	hangs        bool // its shutdown cannot complete
	// slow is how long a checkpoint or a clean shutdown takes. The checkpointer makes progress until busyUntil.
	slow, stopLimit time.Duration
	busyUntil       time.Time
	control         Control
	compare         func() (Comparison, error)
	describe        func(positions bool) string
}

const (
	systemID   = "7500000000000000007"
	flushedLSN = 1 << 30
)

var errBroken = errors.New("broken")

// withServer returns member a with a running server.
func withServer(t *testing.T) (*Member, *machine) {
	t.Helper()
	m, _, f := lone(t)
	m.facts.Policy.TTL = time.Hour // long enough not to matter
	p := &machine{quietFencer: f, m: m, fails: map[string]error{}}
	p.pid.Store(7)
	m.server.impl = p
	m.Fencer.Connected(p, fencer.State{PID: 1, Postmaster: 7})
	return m, p
}

// Observe makes its own result outdated, so that the facts set by the test remain.
func (p *machine) Observe(context.Context, *Observation) func() {
	p.m.locked(func() { p.m.facts.Local.At = p.m.rt.Now() + 1 })
	return nil
}

func (p *machine) calls() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return strings.Join(p.did, " ")
}

func (p *machine) do(what string) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	retried := what == "clean" && p.fails[what] != nil && slices.Contains(p.did, what)
	if !retried {
		p.did = append(p.did, what)
	}
	return p.fails[what]
}

func (p *machine) down() {
	pid := int(p.pid.Swap(0))
	if pid == 0 {
		return // a server that is signalled twice exits once
	}
	p.m.Fencer.Event(fencer.Event{Kind: fencer.EventExited, Pid: pid})
	p.m.Fencer.Event(fencer.Event{Kind: fencer.EventDown, Pid: pid})
}

func (p *machine) stop(how string) error {
	if err := p.do(how); err != nil || slices.Contains(p.ignored, how) {
		return err
	}
	finish := func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.control = Control{ShutDown: how == "clean", Checkpoint: 200, Timeline: 1}
		time.AfterFunc(10*time.Millisecond, p.down)
	}
	if how == "clean" && p.slow > 0 {
		time.AfterFunc(p.slow, finish)
	} else {
		finish()
	}
	return nil
}

func (p *machine) FlushedLSN(context.Context) (pgstate.LSN, error) { return flushedLSN, nil }

func (p *machine) StopLimit() time.Duration { return p.stopLimit }

func (p *machine) WhileCheckpointing(
	ctx context.Context, timeout time.Duration, abort func() bool,
) (context.Context, context.CancelFunc) {
	return wait.WithStallTimeoutOrAbort(ctx, timeout, abort, func() time.Duration { return max(0, time.Until(p.busyUntil)) })
}

// Methods of FencerClient.

func (p *machine) State(ctx context.Context) (fencer.State, error) {
	st, err := p.quietFencer.State(ctx)
	st.Postmaster = int(p.pid.Load())
	return st, err
}

func (p *machine) Start(context.Context, fencer.StartSpec) (int, error) {
	p.pid.Store(8)
	return 8, p.do("start")
}

func (p *machine) Kill(context.Context) error {
	p.down()
	return p.do("kill")
}
func (p *machine) Stop(_ context.Context, how fencer.StopMode) error { return p.stop(string(how)) }
func (p *machine) Promise(context.Context, time.Duration) error      { return p.fails["promise"] }
func (p *machine) Signal(context.Context, syscall.Signal) error      { return nil }

func (p *machine) Promote(context.Context, uint64) error { return p.do("promote") }

// Methods of Server.

func (p *machine) LoadSync(context.Context, pgstate.SyncSetting, []string) (bool, error) {
	return true, p.do("load")
}

func (p *machine) SetSync(context.Context, pgstate.SyncSetting) (SyncProof, error) {
	time.Sleep(time.Second)
	return SyncProof{Applied: true}, p.do("set")
}

func (p *machine) ReserveTimeline(context.Context, pgstate.Timeline, pgstate.Timeline) error {
	return p.do("reserve")
}

func (p *machine) BeforePromotion(context.Context) error { return nil }
func (p *machine) AwaitPromotion(context.Context) error  { return nil }

func (p *machine) Checkpoint(ctx context.Context) error {
	if slices.Contains(p.ignored, "checkpoint") {
		<-ctx.Done()
	}
	if p.slow > 0 {
		p.m.rt.Runtime.Sleep(ctx, p.slow)
	}
	return errors.Join(p.do("checkpoint"), ctx.Err())
}

func (p *machine) Compare(context.Context, *election.View, election.Member) (Comparison, error) {
	return p.compare()
}

func (p *machine) Freeze(context.Context, Freezing) (Frozen, bool, error) {
	return Frozen{Timeline: 1, LSN: 100}, true, p.fails["freeze"]
}

func (p *machine) Describe(_ *election.View, positions bool) []byte {
	return []byte(p.describe(positions))
}

func (p *machine) NewCluster() (NewCluster, error) {
	return NewCluster{SystemID: systemID, Timeline: 1, Config: []byte("{}")}, nil
}

func (p *machine) Configure(*election.View, bool, Upstream) (Changed, error)      { return Changed{}, nil }
func (p *machine) StartSpec(s fencer.StartSpec, _ bool) (fencer.StartSpec, error) { return s, nil }
func (p *machine) CouldFollow(context.Context, *election.View, election.Member) error {
	return p.fails["follow"]
}

func (p *machine) ShutdownEnd() (pgstate.LSN, error) { return 250, nil }
func (p *machine) StopCleanly(context.Context) error { return p.stop("clean") }
func (p *machine) StopTimeout() time.Duration        { return scaled.Minute }
func (p *machine) StopHangs() bool                   { return p.hangs }
func (p *machine) CanInit(context.Context) error     { return nil }
func (p *machine) Init(context.Context) error        { return p.do("init") }
func (p *machine) Populate(context.Context) error    { return p.do("populate") }
func (p *machine) Finish() error                     { return nil }
func (p *machine) Unfreeze() error                   { return p.fails["unfreeze"] }
func (p *machine) KeepUpstream(Upstream) error       { return nil }
func (p *machine) Accepts(context.Context) bool      { return true }
func (p *machine) RenewFencer(context.Context)       {}
func (p *machine) BeforeStop(context.Context)        {}
func (p *machine) Started()                          {}

// faults injects faults between the member and the store.
func (m *Member) faults(f memory.Faults) {
	m.store.impl.(memoryStore).Store.(*memory.Store).SetFaults(f)
}

// write applies transactions that must succeed, and lets the member observe the result.
func write(t *testing.T, m *Member, txns ...dcs.Txn) {
	t.Helper()
	for _, txn := range txns {
		if res, err := m.store.impl.Apply(t.Context(), txn); err != nil || !res.Done {
			t.Fatalf("%+v: done %t, %v", txn, res.Done, err)
		}
	}
	m.see(t)
}

// see updates the member's snapshot of the store.
func (m *Member) see(t *testing.T) *election.Cluster {
	t.Helper()
	c, err := m.store.impl.Load(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	m.locked(func() { m.facts.Known.Cluster, m.facts.Known.Seen = c, true })
	return &c
}

func (p *machine) Control() (Control, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.control, p.fails["control"]
}

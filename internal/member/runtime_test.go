package member

import (
	"context"
	"errors"
	"reflect"
	"sync"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/memory"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
)

// bubble is a Runtime whose clock advances only when all goroutines are blocked (testing/synctest).
type bubble struct {
	started time.Time
	life    context.Context
	wg      *sync.WaitGroup
}

func (b bubble) Now() election.Instant    { return time.Hour + time.Since(b.started) }
func (b bubble) Wall() time.Time          { return time.Now() }
func (b bubble) Context() context.Context { return b.life }
func (b bubble) KillFencer(int) error     { return errors.New("not mine") }
func (b bubble) NewLock() Lock            { return new(sync.Mutex) }
func (b bubble) NewSignal() Signal        { return make(chanSignal, 1) }

func (b bubble) Sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

func (b bubble) WithTimeout(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, d)
}

func (b bubble) Uninterruptible(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), d)
}

func (b bubble) Go(work func(context.Context)) context.CancelFunc {
	ctx, cancel := context.WithCancel(b.life)
	b.wg.Go(func() { work(ctx) })
	return cancel
}

type chanSignal chan struct{}

func (b chanSignal) Raise() {
	select {
	case b <- struct{}{}:
	default:
	}
}

func (b chanSignal) Wait(ctx context.Context, d time.Duration) bool {
	select {
	case <-b:
		return true
	case <-time.After(d):
	case <-ctx.Done():
	}
	return false
}

// memoryStore adapts the in-memory store to Store.
type memoryStore struct{ dcs.Store }

func (s memoryStore) Load(ctx context.Context) (election.Cluster, error) {
	snapshot, err := s.Store.Load(ctx)
	return dcs.Decode(snapshot), err
}

func (s memoryStore) WhyNot(context.Context, dcs.Txn) error { return errChanged }

// quietFencer accepts every request, or blocks if it is mute.
type quietFencer struct {
	FencerClient
	mute  bool
	armed []fencer.Token
}

func (f *quietFencer) response(ctx context.Context) error {
	if f.mute {
		<-ctx.Done()
		return ctx.Err()
	}
	return nil
}

func (f *quietFencer) Arm(ctx context.Context, t fencer.Token) error {
	f.armed = append(f.armed, t)
	return f.response(ctx)
}

func (f *quietFencer) Renew(ctx context.Context, _ uint64, _ int64, _ time.Duration) error {
	return f.response(ctx)
}
func (f *quietFencer) Disarm(ctx context.Context, _ uint64) error { return f.response(ctx) }

func (f *quietFencer) State(ctx context.Context) (fencer.State, error) {
	if len(f.armed) == 0 {
		return fencer.State{PID: 1}, f.response(ctx)
	}
	last := f.armed[len(f.armed)-1]
	return fencer.State{PID: 1, Armed: true, Token: last, LastArm: last.Arm}, f.response(ctx)
}

type noReporter struct{ Reporter }

func (noReporter) JobAdvances(int64)       {}
func (noReporter) Refused(string)          {}
func (noReporter) Result(string)           {}
func (noReporter) Happened(string, string) {}
func (noReporter) Publish()                {}

// serving is a Server that must not be called.
type serving struct{ Server }

const ttl = 10 * time.Second

// lone returns member a in a synctest bubble, with an in-memory store and a fencer.
func lone(t *testing.T) (*Member, *memory.Server, *quietFencer) {
	t.Helper()
	w := bubble{started: time.Now(), life: t.Context(), wg: new(sync.WaitGroup)}
	server := memory.NewServer(w.Now)
	m := New(Options{Name: "a", Incarnation: "1", Runtime: w, Store: memoryStore{server.Store("/service/test")}, Server: serving{}, Reporter: noReporter{}, Log: zap.NewNop()})
	m.facts.Self.Name = "a"
	m.facts.Policy = election.Policy{TTL: ttl, LoopWait: 3 * time.Second}
	m.facts.SafetyMargin = election.MarginFloor
	f := &quietFencer{}
	m.Fencer.Connected(f, fencer.State{PID: 1})
	return m, server, f
}

func voters(quorum int, names ...string) *election.QuorumConfig {
	set := election.VoterSet{Quorum: quorum, Wait: len(names) + 1 - quorum}
	for _, n := range names {
		set.Voters = append(set.Voters, pgstate.Voter{Name: n, Data: "d" + n})
	}
	return &election.QuorumConfig{Epoch: 1, LeaderData: "da", Sets: []election.VoterSet{set}}
}

// locked calls fn with the lock held.
func (m *Member) locked(fn func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	fn()
}

// held returns fn, an unexported method of a part, as a function that takes the lock.
func held[F any](m *Member, fn F) F {
	f := reflect.ValueOf(fn)
	return reflect.MakeFunc(f.Type(), func(args []reflect.Value) (results []reflect.Value) {
		m.locked(func() { results = f.Call(args) })
		return results
	}).Interface().(F)
}

// latest returns the current View.
func (m *Member) latest() *election.View { return held(m, m.now)() }

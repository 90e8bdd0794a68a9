package daemon

import (
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/fencer/internal/sys"
	"github.com/pgha/pgha/internal/fencer/netfence"
)

const (
	// netFenceDelay is how long after T the port is blocked (F = T + netFenceDelay). A server that is killed at T takes
	// a few milliseconds to exit, and its clients should still see their connections close. netFenceDelay and
	// netFenceMaxLatency use the 0.3 s of the safety margin that are reserved for waking up and killing, which the
	// kernel does not need. The part of the margin for clock drift is unaffected.
	netFenceDelay = 150 * time.Millisecond
	// netFenceMaxLatency bounds how much later than computed the kernel may start its timeout.
	netFenceMaxLatency = 100 * time.Millisecond
	// netFenceAttempts allows for a machine so busy that a renewal exceeds netFenceMaxLatency.
	netFenceAttempts = 4
)

// networkFence keeps the nftables fence in sync with the token. While a deadline is armed, the kernel blocks the
// server's port shortly after it, even if no pgha process is running then. The deadline thread is independent of it.
type networkFence struct {
	mu   sync.Mutex // also held while the token and the fence change together
	conn *netfence.Conn
	// endpoint is where the server listens. The zero value disables the fence.
	endpoint netfence.Endpoint
	secret   netfence.Secret

	// installed is true if a fence may exist. It is written with mu held.
	installed atomic.Bool
	enabled   atomic.Bool
	problem   atomic.Pointer[string]
	log       *slog.Logger
	// beforeDeadline reports whether a token is armed and its deadline has not passed.
	beforeDeadline func() bool
}

// restore takes over a fence that the previous fencer may have left in the kernel. A valid token keeps its fence, and
// an expired token keeps it until the server is proven down. Without saved state the server's role is unknown, so the
// fence stays until the server is down, armed or found not to be writable.
func (w *networkFence) restore(s *server) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.log = s.log
	w.beforeDeadline = func() bool { return s.sh.state() == stateArmed && s.sh.remaining() > 0 }
	conn, err := netfence.Dial()
	if err != nil {
		w.failed(err)
	}
	w.conn = conn
	w.endpoint, w.secret = s.d.NetFence, s.d.NetFenceSecret
	if w.secret == (netfence.Secret{}) {
		_, _ = rand.Read(w.secret[:]) // never fails on Linux
		s.d.NetFenceSecret = w.secret
	}
	w.enabled.Store(!w.endpoint.IsZero())
	w.installed.Store(true)
	if (!s.d.Armed || s.sh.observeOnly.Load()) && !s.stateLost {
		w.remove()
	}
}

func (w *networkFence) close() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.conn != nil {
		_ = w.conn.Close()
		w.conn = nil
	}
}

func (w *networkFence) state() fencer.NetFenceState {
	switch {
	case !w.enabled.Load():
		return fencer.NetFenceOff
	case w.problem.Load() != nil:
		return fencer.NetFenceFailed
	case w.installed.Load():
		return fencer.NetFenceUp
	default:
		return fencer.NetFenceReady
	}
}

// currentProblem returns the reason why an enabled fence is unavailable, or "".
func (w *networkFence) currentProblem() string {
	if p := w.problem.Load(); p != nil && w.enabled.Load() {
		return *p
	}
	return ""
}

// failed records err and logs it once.
func (w *networkFence) failed(err error) {
	text := err.Error()
	if errors.Is(err, unix.EPERM) {
		text = "the network fence needs CAP_NET_ADMIN (" + text + ")"
	}
	if last := w.problem.Swap(&text); last == nil || *last != text {
		w.log.Warn(
			"network fence is unavailable: nftables will not block PostgreSQL's port if the fencer processes die",
			slog.String("error", text),
		)
	}
}

var errNoNetlink = errors.New("could not open a netlink socket for the network fence")

// setDeadline makes the kernel block the port at t + netFenceDelay and no earlier. It returns nil if that is in effect,
// or if no fence exists that could block the port too early. The caller must hold mu.
func (w *networkFence) setDeadline(t time.Duration, renewal bool) error {
	if w.endpoint.IsZero() {
		return nil
	}
	raw := rawDeadline(t)
	left := func() time.Duration { return min(t-fencer.Now(), raw-sys.RawNow()) + netFenceDelay }
	for range netFenceAttempts {
		began := left()
		if began <= netFenceDelay {
			w.block()
			return fmt.Errorf("%w (%s ago)", fencer.ErrDeadlinePassed, netFenceDelay-began)
		}
		if err := w.apply(began, renewal); err != nil {
			return w.disable(err)
		}
		// The kernel starts its timeout when it processes the request. If this process stalled before that, the port
		// would be blocked late by the same amount, so retry.
		if began-left() < netFenceMaxLatency {
			w.problem.Store(nil)
			return nil
		}
		renewal = true
	}
	// T is not extended, and neither is the fence.
	return w.disable(fmt.Errorf("could not renew the network fence within %s", netFenceMaxLatency))
}

// apply writes one deadline to the kernel. A renewal never reopens a fence that has expired. The caller has checked
// that T has not passed, so a fence that is not open was removed externally, as happens when the firewall is reloaded.
// It is installed again.
func (w *networkFence) apply(left time.Duration, renewal bool) error {
	if w.conn == nil {
		return errNoNetlink
	}
	if renewal && w.installed.Load() && w.problem.Load() == nil {
		err := w.conn.Renew(w.endpoint, left)
		if err == nil || !errors.Is(err, netfence.ErrExpired) {
			return err
		}
		up, err := w.conn.Exists(w.endpoint)
		// A fence that exists but blocks before the old deadline was flushed externally or bypassed by an unprivileged
		// fencer. It is installed again too.
		if err != nil || up && !w.beforeDeadline() {
			return errors.Join(netfence.ErrExpired, err)
		}
		w.log.Warn("network fence was removed or changed externally, for example by a firewall reload; reinstalling it",
			slog.String("table", w.endpoint.Table()), slog.Bool("exists", up))
	}
	err := w.conn.Install(w.endpoint, w.secret, left)
	if err == nil {
		w.installed.Store(true)
	}
	return err
}

// disable continues without a fence that cannot be installed. An existing fence that can be neither renewed nor removed
// blocks the port on its old schedule. T must not be extended then, so disable returns an error.
func (w *networkFence) disable(err error) error {
	if errors.Is(err, netfence.ErrExpired) {
		return fmt.Errorf("%w: %w", fencer.ErrDeadlinePassed, err)
	}
	w.failed(err)
	if !w.remove() {
		return fmt.Errorf("could not renew or remove the network fence, which will block PostgreSQL's port: %w", err)
	}
	return nil
}

func (w *networkFence) block() {
	if w.conn != nil && w.installed.Load() {
		_ = w.conn.Block(w.endpoint)
	}
}

// remove deletes the fence or, without the privilege to do so, bypasses it with the previous fencer's secret. It
// returns false if a fence remains in effect. The caller must hold mu.
func (w *networkFence) remove() bool {
	if !w.installed.Load() || w.endpoint.IsZero() {
		return true
	}
	err := errNoNetlink
	if w.conn != nil {
		err = w.conn.Remove(w.endpoint)
	}
	if err == nil {
		w.installed.Store(false)
		return true
	}
	w.failed(err)
	switch kerr := netfence.Bypass(w.endpoint, w.secret); {
	case kerr == nil:
		w.log.Warn("could not delete the nftables table of the network fence; disabled it with its bypass secret "+
			"instead", slog.String("table", w.endpoint.Table()))
	case !errors.Is(kerr, netfence.ErrNoFence):
		w.failed(errors.Join(err, kerr))
		return false
	}
	w.installed.Store(false)
	return true
}

// removeFenceIfUnarmed removes the network fence if no token is armed. The caller must hold netFence.mu.
func (s *server) removeFenceIfUnarmed() {
	if s.sh.state() == stateIdle {
		s.netFence.remove()
	}
}

// removeFenceOfStandby removes a leftover fence once the server is known not to be writable.
func (s *server) removeFenceOfStandby() {
	if !s.netFence.installed.Load() {
		return
	}
	s.netFence.mu.Lock()
	defer s.netFence.mu.Unlock()
	s.removeFenceIfUnarmed()
}

// setEndpoint sets the endpoint on which the server listens or will listen. A running server keeps its endpoint, so the
// value in an agent's hello does not apply to it. starts is true if e belongs to a server that is being started.
func (s *server) setEndpoint(e netfence.Endpoint, starts bool) {
	w := &s.netFence
	w.mu.Lock()
	defer w.mu.Unlock()
	s.mu.Lock()
	runs := s.srv != nil || s.watch.busy()
	armed := s.d.Armed
	until := s.d.Token.Until
	lost := s.stateLost
	s.mu.Unlock()
	if !starts && runs && !w.endpoint.IsZero() && !e.IsZero() || s.sh.state() == stateFenced && !w.endpoint.IsZero() {
		e = w.endpoint // a fenced server keeps it until it is proven down
	}
	if !e.Equal(w.endpoint) {
		if !w.endpoint.IsZero() {
			w.remove()
		}
		w.endpoint = e
		w.installed.Store(true) // an earlier fencer may have left one
		w.enabled.Store(!e.IsZero())
		s.mu.Lock()
		s.d.NetFence = e
		s.mu.Unlock()
		s.saveSoon()
	}
	switch {
	case e.IsZero():
	case s.sh.observeOnly.Load() && s.sh.state() != stateFenced:
		w.remove()
		w.probe()
	case armed && s.sh.state() == stateArmed:
		if err := w.setDeadline(until, w.problem.Load() == nil); err != nil {
			s.log.Warn(
				"could not update the nftables rule that blocks PostgreSQL's port when the leader lease expires; check nftables and CAP_NET_ADMIN",
				slog.String("error", err.Error()),
			)
		}
	case !armed && (starts || !runs || !lost):
		w.remove()
		w.probe()
	}
}

// probe checks in advance whether the fence can be installed.
func (w *networkFence) probe() {
	err := errNoNetlink
	if w.conn != nil {
		err = w.conn.Probe(w.endpoint)
	}
	if err != nil {
		w.failed(err)
		return
	}
	w.problem.Store(nil)
}

// retry repeats a failed probe, and reports whether the fence has become available. A leader needs no retry, because
// each renewal is one.
func (w *networkFence) retry() bool {
	if w.currentProblem() == "" || !w.mu.TryLock() { // the holder may be waiting for the disk
		return false
	}
	defer w.mu.Unlock()
	if w.conn == nil {
		w.conn, _ = netfence.Dial() // probe reports a failure
	}
	if !w.installed.Load() && !w.beforeDeadline() {
		w.probe()
	}
	return w.problem.Load() == nil
}

package daemon

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"runtime"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/fencer"
)

// maxDeadline limits how far ahead T may be. A later time is a bug in the caller and would disable fencing.
const maxDeadline = time.Hour

// handleRequest executes one request. A rejected request has no effect.
func (s *server) handleRequest(a *agentConn, req fencer.Request) {
	defer s.emitHealth()
	s.maybeCollect()
	resp := fencer.Response{ID: req.ID}
	var err error
	if !s.current(a) {
		err = fencer.ErrSuperseded
	} else {
		switch req.Op {
		case fencer.OpState, fencer.OpHello:
		case fencer.OpArm:
			err = s.arm(*req.Token)
		case fencer.OpRenew:
			err = s.renew(req.Arm, req.LeaderRevision, req.Until)
		case fencer.OpDisarm:
			err = s.disarm(req.Arm)
		case fencer.OpStart:
			resp.Pid, err = s.start(*req.Start)
		case fencer.OpPromote:
			err = s.promote(req.Arm)
		case fencer.OpStop:
			err = s.stop(req.Mode)
		case fencer.OpSignal:
			err = s.signal(syscall.Signal(req.Signal))
		case fencer.OpKill:
			err = s.kill(a.gone)
		case fencer.OpPromise:
			err = s.promise(req.Until)
		case fencer.OpAdopt:
			s.adoptUnknownServer()
		case fencer.OpPolicy:
			err = s.setPolicy(a, req.ID, req.Policy)
		case fencer.OpShutdown:
			err = s.shutdown(req.Successor)
		default:
			err = fmt.Errorf("operation %q: %w", req.Op, fencer.ErrUnsupported)
		}
	}
	s.countStart(req, -1)
	if err != nil {
		a.reply(fencer.ErrorResponse(req.ID, err))
		return
	}
	if req.Op == fencer.OpState || req.Op == fencer.OpHello {
		state := s.state()
		resp.State = &state
	}
	a.reply(resp)
	if req.Op == fencer.OpShutdown {
		close(s.quit)
	}
}

// emitHealth sends EventHealth if there was a change. The agent does not poll the state.
func (s *server) emitHealth() {
	if s.current(nil) {
		return // no agent is connected, and the fencer may still be starting
	}
	s.healthMu.Lock()
	defer s.healthMu.Unlock()
	st := s.state()
	if st.BackupPID == s.health.Pid && st.NetFence == s.health.NetFence &&
		slices.Equal(st.Problems, s.health.Problems) {
		return
	}
	s.health = fencer.Event{
		Kind: fencer.EventHealth, Pid: st.BackupPID, At: fencer.Now(), NetFence: st.NetFence, Problems: st.Problems,
	}
	s.emit(s.health)
}

func (s *server) state() fencer.State {
	s.mu.Lock()
	defer s.mu.Unlock()
	st := fencer.State{
		Armed: s.d.Armed, Token: s.d.Token, LastArm: s.d.LastArm,
		Busy: s.watch.busy() || s.starting > 0, Starting: s.starting > 0, Lingering: s.lingering(),
		Priority: s.watch.priority, KillMethod: "scan",
		FencedAt: s.d.FencedAt, PromiseUntil: s.d.PromiseUntil, StateLost: s.stateLost, LostAt: s.d.LostAt,
		Policy: s.d.Policy, PID: os.Getpid(), Version: s.opts.Version, Program: s.program,
		NetFence: s.netFence.state(), Watchdog: s.watchdog.held.Load(), BackupPID: int(s.sh.spare[spareBackup].Load()),
		LastExitPid: s.lastExitPid, LastExit: s.lastExit,
		Problems: slices.Clone(s.problems),
	}
	if st.Policy == "" {
		st.Policy = fencer.PolicyKill
	}
	if s.groups.usable() {
		st.KillMethod = "cgroup"
	}
	for _, p := range []string{s.saveProblem, s.netFence.currentProblem(), s.watchdog.currentProblem()} {
		if p != "" {
			st.Problems = append(st.Problems, p)
		}
	}
	if s.srv != nil {
		st.Postmaster, st.Adopted = s.srv.pid, s.srv.adopted
		st.Primary, st.Promoted = s.srv.primary, s.srv.promoted
		if s.srv.cgroup == nil {
			st.KillMethod = "scan"
		}
	}
	return st
}

// checkUntil rejects a deadline that has passed or exceeds maxDeadline.
func checkUntil(until time.Duration) error {
	now := fencer.Now()
	if until <= now {
		return fmt.Errorf("%w (%s ago)", fencer.ErrDeadlinePassed, now-until)
	}
	if until > now+maxDeadline {
		return fmt.Errorf("deadline is %s away, more than the maximum of %s", until-now, maxDeadline)
	}
	return nil
}

func (s *server) arm(t fencer.Token) error {
	if err := s.setToken(t); err != nil {
		return err
	}
	s.watch.kick()
	s.kickBackup()
	s.wakeMonitor()
	s.recordPrimary()
	s.watchdog.use(t.Watchdog)
	s.log.Info("armed the lease deadline", slog.Uint64("epoch", t.Arm), slog.Int64("lease", t.Lease),
		slog.Int64("leader_revision", t.LeaderRevision), slog.Duration("until", t.Until))
	// The token is in effect from here on. A failed save is no reason to reject it: the next fencer would find a
	// writable server without a token and kill it.
	_ = s.save() // a failure is reported in State.Problems
	return nil
}

// recordPrimary records that an adopted server is a primary while a token is armed. A restarted agent resumes the
// leader lease only for a primary.
func (s *server) recordPrimary() {
	s.mu.Lock()
	r := s.srv
	unknown := r != nil && r.adopted && !r.primary && !r.promoted
	s.mu.Unlock()
	if !unknown {
		return
	}
	c, err := readControl(s.opts.DataDir)
	s.mu.Lock()
	defer s.mu.Unlock()
	if err == nil && s.srv == r && c.writableSince(r.control, r.since) {
		r.primary = true
		s.d.Server = r.saved()
	}
}

// setToken puts the token into effect. It updates the network fence first, so the port is never blocked before T.
func (s *server) setToken(t fencer.Token) error {
	s.netFence.mu.Lock()
	defer s.netFence.mu.Unlock()
	s.mu.Lock()
	err := s.checkCanArm(t)
	renewal := s.d.Armed && t.Arm == s.d.Token.Arm
	later := t.Until > s.d.Token.Until
	s.mu.Unlock()
	if err != nil {
		return err
	}
	if (!renewal || later) && !s.sh.observeOnly.Load() {
		if err := s.netFence.setDeadline(t.Until, renewal); err != nil {
			return err
		}
	}
	defer s.removeFenceIfUnarmed() // in case the token is rejected below
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.checkCanArm(t); err != nil {
		return err
	}
	if renewal {
		if err := s.extend(t.Until); err != nil {
			return err
		}
		s.d.Token.Lease = t.Lease
		s.d.Token.LeaderRevision = t.LeaderRevision
		s.d.Token.Watchdog = t.Watchdog
		return nil
	}
	raw := rawDeadline(t.Until)
	s.sh.arm(t.Until, raw)
	s.d.Armed = true
	s.d.Token = t
	s.d.UntilRaw = raw
	s.d.LastArm = max(s.d.LastArm, t.Arm)
	return nil
}

// checkCanArm returns an error if t cannot be armed. The caller must hold mu.
func (s *server) checkCanArm(t fencer.Token) error {
	if err := checkUntil(t.Until); err != nil {
		return err
	}
	if s.sh.state() == stateFenced {
		return fmt.Errorf("%w: the deadline of epoch %d passed", fencer.ErrBusy, s.d.Token.Arm)
	}
	if s.d.Armed && t.Arm == s.d.Token.Arm {
		return s.checkCanExtend()
	}
	superseded := s.d.Armed && t.Arm < s.d.Token.Arm
	if t.Arm == 0 || t.Arm <= s.d.EndedArm || superseded {
		return fmt.Errorf("%w: got %d, current %d, last fenced %d",
			fencer.ErrArmMismatch, t.Arm, s.d.Token.Arm, s.d.EndedArm)
	}
	if s.srv != nil && s.srv.killPending {
		return fmt.Errorf("%w: %s", fencer.ErrBusy, reasonUnarmed)
	}
	return nil
}

// checkCanExtend returns an error if the armed T has passed. The caller must hold mu.
func (s *server) checkCanExtend() error {
	if s.sh.state() != stateArmed || s.sh.remaining() <= 0 {
		return fmt.Errorf("%w (epoch %d)", fencer.ErrDeadlinePassed, s.d.Token.Arm)
	}
	return nil
}

// extend moves the armed T forward. The caller must hold mu.
func (s *server) extend(until time.Duration) error {
	if err := s.checkCanExtend(); err != nil {
		return err
	}
	if until <= s.d.Token.Until {
		return nil
	}
	raw := rawDeadline(until)
	if !s.sh.renew(until, raw) {
		return fmt.Errorf("%w (epoch %d)", fencer.ErrDeadlinePassed, s.d.Token.Arm)
	}
	s.d.Token.Until, s.d.UntilRaw = until, raw
	return nil
}

// checkArm validates the arm number of a request. The caller must hold mu.
func (s *server) checkArm(arm uint64) error {
	if s.d.Armed && s.d.Token.Arm == arm {
		return nil
	}
	if arm != 0 && arm == s.d.EndedArm {
		return fmt.Errorf("%w (epoch %d)", fencer.ErrDeadlinePassed, arm)
	}
	if !s.d.Armed {
		return fmt.Errorf("%w: got %d, but the fencer is not armed", fencer.ErrArmMismatch, arm)
	}
	return fmt.Errorf("%w: got %d, current %d", fencer.ErrArmMismatch, arm, s.d.Token.Arm)
}

// checkToken returns nil if the server may be made writable right now.
func (s *server) checkToken(arm uint64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.checkArm(arm); err != nil {
		return err
	}
	if s.sh.state() != stateArmed || s.sh.remaining() <= 0 {
		return fmt.Errorf("%w (epoch %d)", fencer.ErrDeadlinePassed, arm)
	}
	return nil
}

func (s *server) renew(arm uint64, revision int64, until time.Duration) error {
	s.netFence.mu.Lock() // excludes other token changes
	defer s.netFence.mu.Unlock()
	s.mu.Lock()
	err := errors.Join(s.checkArm(arm), checkUntil(until))
	if err == nil {
		err = s.checkCanExtend()
	}
	later := until > s.d.Token.Until
	s.mu.Unlock()
	if err != nil {
		return err
	}
	if later && !s.sh.observeOnly.Load() {
		if err := s.netFence.setDeadline(until, true); err != nil {
			return err
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.extend(until); err != nil {
		s.netFence.block() // T passed during the netlink call
		return err
	}
	s.d.Token.LeaderRevision = revision
	s.saveSoon()
	return nil
}

func (s *server) disarm(arm uint64) error {
	s.opMu.Lock() // excludes starts and promotions
	defer s.opMu.Unlock()
	s.mu.Lock()
	armed, last := s.d.Armed, s.d.LastArm
	err := s.checkArm(arm)
	s.mu.Unlock()
	if !armed && arm == last {
		return nil
	}
	if err != nil {
		return err
	}
	// also in pause mode: the agent is about to release the key and assumes that the server is down
	if s.findUnknownServer() {
		return fmt.Errorf("%w: it was just started outside pgha", fencer.ErrWritable)
	}
	s.mu.Lock()
	paused := s.d.Policy == fencer.PolicyObserve
	s.mu.Unlock()
	// In pause mode the operator is responsible for a writable server.
	if err := s.notWritable(); err != nil && !paused {
		return err
	}
	s.recordPrimary()
	if err := s.dropToken(); err != nil {
		return err
	}
	s.watch.kick()
	s.wakeMonitor()
	s.saveBriefly()
	s.log.Info("disarmed the lease deadline", slog.Uint64("epoch", arm))
	return nil
}

// diskWait is how long a request waits for writes that are not needed for its safety.
const diskWait = 200 * time.Millisecond

// saveBriefly writes the state file. It waits for at most diskWait, so that a leader can release its key
// while the disk is stalled. A failure is reported in State.Problems.
func (s *server) saveBriefly() {
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = s.save()
	}()
	timeout := time.NewTimer(diskWait)
	defer timeout.Stop()
	select {
	case <-done:
	case <-timeout.C:
	}
}

// dropToken disarms the token and removes the network fence.
func (s *server) dropToken() error {
	s.netFence.mu.Lock()
	defer s.netFence.mu.Unlock()
	s.mu.Lock()
	if s.sh.state() != stateArmed {
		s.mu.Unlock()
		return fmt.Errorf("%w: the deadline passed", fencer.ErrBusy)
	}
	s.sh.disarm()
	s.d.Armed = false
	s.mu.Unlock()
	s.removeFenceIfUnarmed()
	return nil
}

func (s *server) promise(until time.Duration) error {
	s.mu.Lock()
	if until > fencer.Now()+maxDeadline {
		s.mu.Unlock()
		return fmt.Errorf("promise exceeds the maximum of %s", maxDeadline)
	}
	s.d.PromiseUntil = max(s.d.PromiseUntil, until)
	s.mu.Unlock()
	// A promise must be persisted before it is acknowledged (docs/development/proofs.md, hazard 15).
	return s.save()
}

// setPolicy applies a policy. It rejects a request that was overtaken by a later one from the same agent.
func (s *server) setPolicy(a *agentConn, id uint64, p fencer.Policy) error {
	if p != fencer.PolicyKill && p != fencer.PolicyObserve {
		return fmt.Errorf("unknown policy %q", p)
	}
	if !s.applyPolicy(a, id, p) {
		return fencer.ErrSuperseded
	}
	s.wakeMonitor()
	kick(s.watchdog.kick) // the watchdog is disabled in pause mode
	return s.save()       // without netFence.mu, so renewals do not wait for the disk
}

func (s *server) applyPolicy(a *agentConn, id uint64, p fencer.Policy) bool {
	s.netFence.mu.Lock()
	defer s.netFence.mu.Unlock()
	s.mu.Lock()
	if s.policyBy == a && id < s.policyID {
		s.mu.Unlock()
		return false
	}
	s.policyBy, s.policyID = a, id
	if s.srv != nil && s.d.Policy == fencer.PolicyObserve && p == fencer.PolicyKill {
		s.srv.writableSince = 0 // restart the grace period
	}
	s.d.Policy = p
	s.sh.observeOnly.Store(p == fencer.PolicyObserve)
	armed, deadline := s.d.Armed, s.d.Token.Until
	s.mu.Unlock()
	switch {
	case s.sh.state() == stateFenced: // keep the fence until the server is down
	case s.sh.observeOnly.Load():
		s.netFence.remove() // the kernel would ignore the policy if all processes died
	case armed:
		// The watcher handles an expired deadline, and State reports other failures.
		_ = s.netFence.setDeadline(deadline, false)
	}
	return true
}

func (s *server) signal(sig syscall.Signal) error {
	switch sig {
	case syscall.SIGHUP, syscall.SIGTERM, syscall.SIGINT, syscall.SIGQUIT:
	default:
		return fmt.Errorf("the agent may not send signal %s", sig)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.srv == nil {
		return fencer.ErrNotRunning
	}
	if err := unix.PidfdSendSignal(s.srv.pidfd, sig, nil, 0); err != nil {
		return fmt.Errorf("could not send signal %s: %w", sig, err)
	}
	return nil
}

func (s *server) stop(mode fencer.StopMode) error {
	switch mode {
	case fencer.Smart:
		return s.signal(syscall.SIGTERM)
	case fencer.Fast:
		return s.signal(syscall.SIGINT)
	case fencer.Immediate:
		return s.signal(syscall.SIGQUIT)
	}
	return fmt.Errorf("unknown stop mode %q", mode)
}

// saver writes the state file asynchronously after renewals, skipping intermediate states.
func (s *server) saver(ctx context.Context) {
	for {
		select {
		case <-s.dirty:
			_ = s.save() // a failure is reported in State.Problems
		case <-ctx.Done():
			_ = s.save()
			return
		}
	}
}

func (s *server) saveSoon() {
	select {
	case s.dirty <- struct{}{}:
	default:
	}
}

// save writes the state file. A failure is reported as a problem until a later save succeeds.
func (s *server) save() error {
	defer s.emitHealth()
	s.saveMu.Lock()
	defer s.saveMu.Unlock()
	s.mu.Lock()
	d := s.d
	if d.Server != nil {
		c := *d.Server
		d.Server = &c
	}
	s.mu.Unlock()
	d.Version, d.BootID = stateVersion, s.boot
	err := saveState(s.opts.Dir, d)
	s.mu.Lock()
	s.saveProblem = ""
	if err != nil {
		s.saveProblem = err.Error()
	}
	s.mu.Unlock()
	return err
}

func collectGarbage() { runtime.GC() }

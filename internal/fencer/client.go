package fencer

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/pgha/pgha/internal/fencer/internal/sys"
)

// Client is an agent's connection to its fencer. All methods may be called concurrently; a renewal
// never waits behind a start.
type Client struct {
	conn *net.UnixConn

	writeMu sync.Mutex

	mu      sync.Mutex
	nextID  uint64
	waiting map[uint64]chan Response
	closed  bool
	reason  string

	events chan Event
	gone   chan struct{} // closed when the reader has ended
	quit   chan struct{} // closed by Close
	once   sync.Once
	wg     sync.WaitGroup
}

// Connect finds the fencer of the run directory, or starts it, and becomes its one agent. It
// returns ErrSuperseded if a newer agent is connected. The context bounds the whole of it.
func Connect(ctx context.Context, opts Options, hello Hello) (*Client, State, error) {
	if hello.Started == 0 {
		ticks, err := sys.ProcessStartTime(os.Getpid())
		if err != nil {
			return nil, State{}, fmt.Errorf("connect to fencer: own start time: %w", err)
		}
		hello.Started = ticks
	}
	hello.DataDir, hello.Wire = sys.Absolute(opts.DataDir), opts.Wire
	for began := Now(); ; {
		c, st, err := connectOnce(ctx, opts, hello)
		// A fencer that is just being killed still takes connections, and resets them.
		if err == nil || !errors.Is(err, ErrClosed) || Now()-began > resetPatience {
			return c, st, err
		}
		select {
		case <-time.After(resetRetry):
		case <-ctx.Done():
			return nil, State{}, err
		}
	}
}

const (
	resetPatience = 2 * time.Second
	resetRetry    = 10 * time.Millisecond
)

func connectOnce(ctx context.Context, opts Options, hello Hello) (*Client, State, error) {
	conn, err := dialOrLaunch(ctx, opts)
	if err != nil {
		return nil, State{}, fmt.Errorf("connect to fencer: %w", err)
	}
	c := &Client{
		conn:    conn,
		waiting: make(map[uint64]chan Response),
		events:  make(chan Event, eventsAhead),
		gone:    make(chan struct{}),
		quit:    make(chan struct{}),
	}
	c.wg.Go(c.read)
	resp, err := c.call(ctx, Request{Op: OpHello, Hello: &hello})
	if err == nil && resp.State == nil {
		err = errors.New("answer without state")
	}
	if err != nil {
		_ = c.Close()
		return nil, State{}, fmt.Errorf("connect to fencer: hello: %w", err)
	}
	return c, *resp.State, nil
}

// Alive asks the fencer of a run directory whether it answers, as a bystander: its agent stays connected. None is started.
func Alive(ctx context.Context, dir string) error {
	conn, err := sys.Dial(ctx, dir)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	if deadline, ok := ctx.Deadline(); ok {
		_ = conn.SetDeadline(deadline)
	}
	line, err := EncodeLine(Request{ID: 1, Op: OpState})
	if err != nil {
		return err
	}
	if _, err := conn.Write(line); err != nil {
		return err
	}
	_, err = ReadLine(bufio.NewReader(conn))
	return err
}

// State asks the fencer what it knows.
func (c *Client) State(ctx context.Context) (State, error) {
	resp, err := c.call(ctx, Request{Op: OpState})
	if err != nil {
		return State{}, fmt.Errorf("fencer state: %w", err)
	}
	if resp.State == nil {
		return State{}, errors.New("fencer state: answer without state")
	}
	return *resp.State, nil
}

// Arm gives the fencer the token, before anything is made writable. It is refused with ErrPast if
// Until has passed, and with ErrArm if a newer token is armed or this one was ended by a strike.
// An arm of the same number as the present one acts as a renewal.
func (c *Client) Arm(ctx context.Context, t Token) error {
	return c.Do(ctx, Request{Op: OpArm, Token: &t})
}

// Renew moves T to until (absolute CLOCK_BOOTTIME), never backwards. Its return without error means
// that the fencer has taken the new T over; only then does the renewal count. ErrArm: another
// token is armed or none. ErrPast: the old T has passed, and nothing can bring it back.
func (c *Client) Renew(ctx context.Context, arm uint64, leaderRevision int64, until time.Duration) error {
	return c.Do(ctx, Request{Op: OpRenew, Arm: arm, LeaderRevision: leaderRevision, Until: until})
}

// Disarm gives the token back: only when no server runs, or the running one is a standby that was
// not told to promote. Otherwise ErrWritable. Disarming the last arm again is no error.
func (c *Client) Disarm(ctx context.Context, arm uint64) error {
	return c.Do(ctx, Request{Op: OpDisarm, Arm: arm})
}

// Start starts a postmaster and returns its process id as soon as the program runs. See StartSpec
// for what Primary means. ErrOrphans, ErrRunning, ErrBusy, ErrArm, ErrPast.
func (c *Client) Start(ctx context.Context, spec StartSpec) (int, error) {
	resp, err := c.call(ctx, Request{Op: OpStart, Start: &spec})
	if err != nil {
		return 0, fmt.Errorf("fencer start: %w", err)
	}
	return resp.Pid, nil
}

// Promote tells the running standby to promote. Arm and deadline are checked last.
func (c *Client) Promote(ctx context.Context, arm uint64) error {
	return c.Do(ctx, Request{Op: OpPromote, Arm: arm})
}

// Stop signals the postmaster to shut down and returns. EventExited and EventDown follow.
func (c *Client) Stop(ctx context.Context, mode StopMode) error {
	return c.Do(ctx, Request{Op: OpStop, Mode: mode})
}

// Signal sends a signal to the postmaster: SIGHUP to reload, or one of the signals of Stop.
// Others are refused, since SIGUSR1 can promote.
func (c *Client) Signal(ctx context.Context, sig syscall.Signal) error {
	return c.Do(ctx, Request{Op: OpSignal, Signal: int(sig)})
}

// Kill runs the down procedure and returns when no process of this server is left. The token
// stays as it is.
func (c *Client) Kill(ctx context.Context) error {
	return c.Do(ctx, Request{Op: OpKill})
}

// Promise records durably (over the death of fencer and agent, not over a reboot) that this member
// does not race for the leader key until the given CLOCK_BOOTTIME, at most an hour ahead. It never
// becomes shorter. Only its return without error means that the record is written: a promise must not
// be given on any other outcome, though the fencer may hold to it.
func (c *Client) Promise(ctx context.Context, until time.Duration) error {
	return c.Do(ctx, Request{Op: OpPromise, Until: until})
}

// SetPolicy says what becomes of a writable server without a token, and of one whose deadline passes:
// it is killed, or let be (pause mode). A deadline that passes meanwhile ends the token (EventLapsed), and
// nothing else. The policy outlives agent and fencer, not a reboot.
func (c *Client) SetPolicy(ctx context.Context, p Policy) error {
	return c.Do(ctx, Request{Op: OpPolicy, Policy: p})
}

// Adopt has the fencer look for a server that somebody else has started on the data directory, which State names then.
func (c *Client) Adopt(ctx context.Context) error {
	return c.Do(ctx, Request{Op: OpAdopt})
}

// Shutdown asks the fencer to exit; refused with ErrRunning while a server runs.
func (c *Client) Shutdown(ctx context.Context) error {
	return c.Do(ctx, Request{Op: OpShutdown})
}

// Replace has the fencer make way for one of the program that now lies where its own was started from,
// with the same rights. It is refused with ErrRunning while a server runs, and for process 1 of a
// container. Its return without error means that the next one is on its way: Connect with some Patience.
func (c *Client) Replace(ctx context.Context) error {
	return c.Do(ctx, Request{Op: OpShutdown, Successor: true})
}

// Events carries what happens, in order. The last one is EventClosed, then the channel is closed.
// Answers wait for a reader that lags by more than eventsAhead.
func (c *Client) Events() <-chan Event { return c.events }

// Close ends the connection. Fencer and PostgreSQL go on running. The events channel is closed.
func (c *Client) Close() error {
	c.once.Do(func() { close(c.quit) })
	err := c.conn.Close()
	c.wg.Wait()
	if err != nil && !errors.Is(err, net.ErrClosed) {
		return fmt.Errorf("close fencer connection: %w", err)
	}
	return nil
}

// Do sends a request and returns the error of its response.
func (c *Client) Do(ctx context.Context, req Request) error {
	if _, err := c.call(ctx, req); err != nil {
		return fmt.Errorf("fencer %s: %w", req.Op, err)
	}
	return nil
}

func (c *Client) call(ctx context.Context, req Request) (Response, error) {
	answer := make(chan Response, 1)
	c.mu.Lock()
	if c.closed {
		c.mu.Unlock()
		return Response{}, c.closedError()
	}
	c.nextID++
	req.ID = c.nextID
	c.waiting[req.ID] = answer
	c.mu.Unlock()
	defer func() {
		c.mu.Lock()
		delete(c.waiting, req.ID)
		c.mu.Unlock()
	}()
	if err := c.write(ctx, req); err != nil {
		return Response{}, err
	}
	select {
	case resp := <-answer:
		return resp, errorFrom(resp)
	case <-c.gone:
		// The answer may have been the last thing that was read.
		select {
		case resp := <-answer:
			return resp, errorFrom(resp)
		default:
			return Response{}, c.closedError()
		}
	case <-ctx.Done():
		return Response{}, ctx.Err()
	}
}

func (c *Client) closedError() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.reason == ErrSuperseded.Error() {
		return ErrSuperseded
	}
	return fmt.Errorf("%w: %s", ErrClosed, c.reason)
}

func (c *Client) write(ctx context.Context, req Request) error {
	line, err := EncodeLine(req)
	if err != nil {
		return err
	}
	c.writeMu.Lock()
	defer c.writeMu.Unlock()
	// A frozen fencer stops reading; the write must end with the caller's patience. A line that
	// was cut short makes the connection useless, so it is closed. A caller whose patience is over before
	// anything was written has done it no harm. (The deadline passes before the context says so.)
	deadline, bounded := ctx.Deadline()
	if ctx.Err() != nil || bounded && time.Until(deadline) <= 0 {
		return cmp.Or(ctx.Err(), context.DeadlineExceeded)
	}
	if err := c.conn.SetWriteDeadline(deadline); err != nil {
		return fmt.Errorf("%w: %w", ErrClosed, err)
	}
	if _, err := c.conn.Write(line); err != nil {
		_ = c.conn.Close()
		return fmt.Errorf("%w: %w", ErrClosed, err)
	}
	// One that is left behind wakes the process when it is over, after every renewal.
	_ = c.conn.SetWriteDeadline(time.Time{})
	return nil
}

// eventsAhead is far more than can happen while an agent is busy.
const eventsAhead = 1024

func (c *Client) read() {
	defer close(c.events)
	reader := bufio.NewReader(c.conn)
	reason := ""
	for {
		line, err := ReadLine(reader)
		if err != nil {
			if reason == "" {
				reason = err.Error()
			}
			break
		}
		var resp Response
		if err := json.Unmarshal(line, &resp); err != nil {
			reason = fmt.Sprintf("decode answer: %v", err)
			_ = c.conn.Close()
			break
		}
		switch {
		case resp.ID != 0:
			c.answer(resp)
		case resp.Event != nil && resp.Event.Kind == EventClosed:
			reason = resp.Event.Reason
		case resp.Event != nil:
			c.tell(*resp.Event)
		}
	}
	c.mu.Lock()
	c.closed = true
	c.reason = reason
	c.mu.Unlock()
	close(c.gone)
	c.tell(Event{Kind: EventClosed, At: Now(), Reason: reason})
}

func (c *Client) tell(e Event) {
	select {
	case c.events <- e:
	case <-c.quit:
	}
}

func (c *Client) answer(resp Response) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if ch, ok := c.waiting[resp.ID]; ok {
		ch <- resp
		delete(c.waiting, resp.ID)
	}
}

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

// Client is an agent's connection to its fencer. It is safe for concurrent use, and a renewal is never queued behind a
// start.
type Client struct {
	conn *net.UnixConn

	writeMu sync.Mutex

	mu      sync.Mutex
	nextID  uint64
	waiting map[uint64]chan Response
	closed  bool
	reason  string

	events chan Event
	gone   chan struct{} // closed when the reader has exited
	quit   chan struct{} // closed by Close
	once   sync.Once
	wg     sync.WaitGroup
}

// Connect connects to the fencer of the run directory, starting it if necessary, and registers as its only agent. It
// returns ErrSuperseded if a newer agent is connected. ctx bounds the whole operation.
func Connect(ctx context.Context, opts Options, hello Hello) (*Client, State, error) {
	if hello.Started == 0 {
		ticks, err := sys.ProcessStartTime(os.Getpid())
		if err != nil {
			return nil, State{}, fmt.Errorf("could not connect to the fencer: %w", err)
		}
		hello.Started = ticks
	}
	hello.DataDir, hello.NetFence = sys.Absolute(opts.DataDir), opts.NetFence
	for start := Now(); ; {
		c, st, err := connectOnce(ctx, opts, hello)
		// A fencer that is being killed still accepts connections and then resets them.
		if err == nil || !errors.Is(err, ErrClosed) || Now()-start > resetTimeout {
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
	resetTimeout = 2 * time.Second
	resetRetry   = 10 * time.Millisecond
)

func connectOnce(ctx context.Context, opts Options, hello Hello) (*Client, State, error) {
	conn, err := dialOrLaunch(ctx, opts)
	if err != nil {
		return nil, State{}, fmt.Errorf("could not connect to the fencer: %w", err)
	}
	c := &Client{
		conn:    conn,
		waiting: make(map[uint64]chan Response),
		events:  make(chan Event, eventBufferSize),
		gone:    make(chan struct{}),
		quit:    make(chan struct{}),
	}
	c.wg.Go(c.read)
	resp, err := c.call(ctx, Request{Op: OpHello, Hello: &hello})
	if err == nil && resp.State == nil {
		err = errors.New("response contains no state")
	}
	if err != nil {
		_ = c.Close()
		return nil, State{}, fmt.Errorf("could not connect to the fencer: handshake failed: %w", err)
	}
	return c, *resp.State, nil
}

// Ping checks that the fencer of a run directory responds. It neither displaces the connected agent nor starts a
// fencer.
func Ping(ctx context.Context, dir string) error {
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

// State returns the fencer's current state.
func (c *Client) State(ctx context.Context) (State, error) {
	resp, err := c.call(ctx, Request{Op: OpState})
	if err != nil {
		return State{}, fmt.Errorf("could not query the fencer's state: %w", err)
	}
	if resp.State == nil {
		return State{}, errors.New("could not query the fencer's state: empty response")
	}
	return *resp.State, nil
}

// Arm passes the token to the fencer and must be called before the server is made writable. It returns
// ErrDeadlinePassed if t.Until has passed, and ErrArmMismatch if a newer token is armed or this token has already been
// fenced. A token with the current arm number acts as a renewal.
func (c *Client) Arm(ctx context.Context, t Token) error {
	return c.Do(ctx, Request{Op: OpArm, Token: &t})
}

// Renew extends T to until (absolute CLOCK_BOOTTIME). It never moves T backward. The renewal is in effect only if Renew
// returns nil. It returns ErrArmMismatch if a different token or no token is armed, and ErrDeadlinePassed if the old T
// has passed, which is final.
func (c *Client) Renew(ctx context.Context, arm uint64, leaderRevision int64, until time.Duration) error {
	return c.Do(ctx, Request{Op: OpRenew, Arm: arm, LeaderRevision: leaderRevision, Until: until})
}

// Disarm releases the token. It returns ErrWritable unless no server is running or the server is a standby whose
// promotion has not been requested. Disarming the last arm again is not an error.
func (c *Client) Disarm(ctx context.Context, arm uint64) error {
	return c.Do(ctx, Request{Op: OpDisarm, Arm: arm})
}

// Start starts a postmaster and returns its PID as soon as the program has been executed. See StartSpec.Primary for the
// checks it makes. It may return ErrOrphans, ErrRunning, ErrBusy, ErrArmMismatch or ErrDeadlinePassed.
func (c *Client) Start(ctx context.Context, spec StartSpec) (int, error) {
	resp, err := c.call(ctx, Request{Op: OpStart, Start: &spec})
	if err != nil {
		return 0, fmt.Errorf("fencer could not start PostgreSQL: %w", err)
	}
	return resp.Pid, nil
}

// Promote requests the promotion of the running standby. The arm number and the deadline are checked immediately before
// the postmaster is signaled.
func (c *Client) Promote(ctx context.Context, arm uint64) error {
	return c.Do(ctx, Request{Op: OpPromote, Arm: arm})
}

// Stop signals the postmaster to shut down and does not wait. EventExited and EventDown follow.
func (c *Client) Stop(ctx context.Context, mode StopMode) error {
	return c.Do(ctx, Request{Op: OpStop, Mode: mode})
}

// Signal sends SIGHUP or one of the shutdown signals to the postmaster. Other signals are rejected, because SIGUSR1 can
// trigger a promotion.
func (c *Client) Signal(ctx context.Context, sig syscall.Signal) error {
	return c.Do(ctx, Request{Op: OpSignal, Signal: int(sig)})
}

// Kill kills PostgreSQL and returns when none of its processes is left. It does not change the token.
func (c *Client) Kill(ctx context.Context) error {
	return c.Do(ctx, Request{Op: OpKill})
}

// Promise records that this member will not compete for the leader key until the given CLOCK_BOOTTIME, which may be at
// most an hour ahead. The record survives a crash of the fencer or the agent, but not a reboot, and is never shortened.
// The caller may send the promise to the leader only if Promise returns nil. After an error, the fencer may or may not
// have recorded it.
func (c *Client) Promise(ctx context.Context, until time.Duration) error {
	return c.Do(ctx, Request{Op: OpPromise, Until: until})
}

// SetPolicy sets whether the fencer kills a server that is writable without a token or whose deadline passes. Under
// PolicyObserve (pause mode), an expired deadline only ends the token (EventExpired). The policy survives a restart of
// the agent or the fencer, but not a reboot.
func (c *Client) SetPolicy(ctx context.Context, p Policy) error {
	return c.Do(ctx, Request{Op: OpPolicy, Policy: p})
}

// Adopt makes the fencer search for a server that was started on the data directory outside pgha. State reports the
// server afterward.
func (c *Client) Adopt(ctx context.Context) error {
	return c.Do(ctx, Request{Op: OpAdopt})
}

// Shutdown makes the fencer exit. It returns ErrRunning while a server is running.
func (c *Client) Shutdown(ctx context.Context) error {
	return c.Do(ctx, Request{Op: OpShutdown})
}

// Replace makes the fencer start a successor with the same privileges, from the executable that is now at its original
// path, and exit. It returns ErrRunning while a server is running, and fails if the fencer is PID 1 of a container.
// After a successful call the successor is starting, so reconnect with a nonzero Options.LaunchDelay.
func (c *Client) Replace(ctx context.Context) error {
	return c.Do(ctx, Request{Op: OpShutdown, Successor: true})
}

// Events returns the channel on which events are delivered in order. The channel is closed after EventClosed. If the
// receiver falls more than eventBufferSize events behind, responses are delayed as well.
func (c *Client) Events() <-chan Event { return c.events }

// Close closes the connection and the events channel. The fencer and PostgreSQL keep running.
func (c *Client) Close() error {
	c.once.Do(func() { close(c.quit) })
	err := c.conn.Close()
	c.wg.Wait()
	if err != nil && !errors.Is(err, net.ErrClosed) {
		return fmt.Errorf("could not close the connection to the fencer: %w", err)
	}
	return nil
}

// Do sends a request and returns the error of its response.
func (c *Client) Do(ctx context.Context, req Request) error {
	if _, err := c.call(ctx, req); err != nil {
		return fmt.Errorf("fencer %s request failed: %w", req.Op, err)
	}
	return nil
}

func (c *Client) call(ctx context.Context, req Request) (Response, error) {
	reply := make(chan Response, 1)
	c.mu.Lock()
	if c.closed {
		c.mu.Unlock()
		return Response{}, c.closedError()
	}
	c.nextID++
	req.ID = c.nextID
	c.waiting[req.ID] = reply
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
	case resp := <-reply:
		return resp, errorFrom(resp)
	case <-c.gone:
		// The response may have arrived just before the connection closed.
		select {
		case resp := <-reply:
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
	// A frozen fencer stops reading, so the write must respect the caller's deadline. A partial line makes the
	// connection unusable, so a failed write closes it. If the deadline has passed before anything is written, the
	// connection is still intact. The deadline is checked directly because ctx.Err can lag behind it.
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
	// A leftover deadline would wake the process needlessly after every renewal.
	_ = c.conn.SetWriteDeadline(time.Time{})
	return nil
}

// eventBufferSize is far more than the number of events that can occur while an agent is busy.
const eventBufferSize = 1024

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
			reason = fmt.Sprintf("could not decode response: %v", err)
			_ = c.conn.Close()
			break
		}
		switch {
		case resp.ID != 0:
			c.deliverResponse(resp)
		case resp.Event != nil && resp.Event.Kind == EventClosed:
			reason = resp.Event.Reason
		case resp.Event != nil:
			c.deliverEvent(*resp.Event)
		}
	}
	c.mu.Lock()
	c.closed = true
	c.reason = reason
	c.mu.Unlock()
	close(c.gone)
	c.deliverEvent(Event{Kind: EventClosed, At: Now(), Reason: reason})
}

func (c *Client) deliverEvent(e Event) {
	select {
	case c.events <- e:
	case <-c.quit:
	}
}

func (c *Client) deliverResponse(resp Response) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if ch, ok := c.waiting[resp.ID]; ok {
		ch <- resp
		delete(c.waiting, resp.ID)
	}
}

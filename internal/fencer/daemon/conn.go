package daemon

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/fencer"
)

const (
	helloTimeout = 10 * time.Second
	writeTimeout = 5 * time.Second
	outQueue     = 256
	maxParallel  = 64
	// maxConnections bounds the memory that clients can occupy in a process that the OOM killer spares.
	maxConnections = 64
)

// agentConn is a client connection. A slow or frozen reader never blocks the fencer: output is queued, and the
// connection is closed if the queue is full.
type agentConn struct {
	conn    *net.UnixConn
	pid     int
	started int64
	name    string
	out     chan []byte
	once    sync.Once
	gone    chan struct{} // closed when no more requests are accepted
	done    chan struct{} // closed when all output is sent
}

func (s *server) accept(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	var open atomic.Int32
	for {
		conn, err := s.listener.AcceptUnix()
		if err != nil {
			if ctx.Err() != nil || errors.Is(err, net.ErrClosed) {
				return
			}
			s.log.Warn("fencer could not accept a connection", slog.String("error", err.Error()))
			select { // for example, out of file descriptors
			case <-time.After(100 * time.Millisecond):
			case <-ctx.Done():
				return
			}
			continue
		}
		if open.Load() >= maxConnections {
			_ = conn.Close()
			continue
		}
		open.Add(1)
		wg.Go(func() {
			defer open.Add(-1)
			stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
			defer stop()
			if err := s.serveConn(conn); err != nil {
				s.log.Info("agent disconnected", slog.String("cause", err.Error()))
			}
		})
	}
}

// serveConn serves a connection until it ends.
func (s *server) serveConn(conn *net.UnixConn) error {
	defer func() { _ = conn.Close() }()
	pid, err := s.checkPeer(conn)
	if err != nil {
		return err
	}
	a := &agentConn{
		conn: conn, pid: pid, out: make(chan []byte, outQueue), gone: make(chan struct{}),
		done: make(chan struct{}),
	}
	defer close(a.done)
	var wg sync.WaitGroup
	wg.Go(a.write)
	defer wg.Wait()
	defer a.close()
	reader := bufio.NewReader(conn)
	if err := s.handshake(a, reader); errors.Is(err, errPingOnly) {
		return nil
	} else if err != nil {
		return err
	}
	defer s.leave(a)
	slots := make(chan struct{}, maxParallel)
	for {
		line, err := fencer.ReadLine(reader)
		if err != nil {
			return fmt.Errorf("agent %q: %w", a.name, err)
		}
		req, err := fencer.DecodeRequest(line)
		if err != nil {
			return fmt.Errorf("agent %q: %w", a.name, err)
		}
		// Each request gets a goroutine, so a renewal never waits for a start that is syncing files. A client that
		// needs ordering waits for the response, as fencer.Client does.
		slots <- struct{}{}
		s.countStart(req, 1)
		wg.Go(func() {
			defer func() { <-slots }()
			s.handleRequest(a, req)
		})
	}
}

// countStart counts start requests that have been read but not completed. Counting in request order matters: an agent
// that times out on a start and then queries State must not see the server as down because that handler overtook the
// start.
func (s *server) countStart(req fencer.Request, by int) {
	if req.Op != fencer.OpStart {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.starting += by
}

// checkPeer accepts only root and the user of this process.
func (s *server) checkPeer(conn *net.UnixConn) (int, error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return 0, fmt.Errorf("could not read peer credentials: %w", err)
	}
	var cred *unix.Ucred
	var credErr error
	err = raw.Control(func(fd uintptr) {
		cred, credErr = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED)
	})
	if err := errors.Join(err, credErr); err != nil {
		return 0, fmt.Errorf("could not read peer credentials: %w", err)
	}
	if cred.Uid != 0 && int(cred.Uid) != os.Geteuid() {
		return 0, fmt.Errorf("uid %d is not allowed to connect to this fencer", cred.Uid)
	}
	return int(cred.Pid), nil
}

// errPingOnly means that the peer only queried the state and is not an agent.
var errPingOnly = errors.New("peer is not an agent")

// handshake reads the hello and makes a the agent's connection. The newest agent wins, and the previous connection is
// notified and closed. An agent that is older than the connected one, such as a frozen agent that has resumed, is
// rejected.
func (s *server) handshake(a *agentConn, reader *bufio.Reader) error {
	_ = a.conn.SetReadDeadline(time.Now().Add(helloTimeout))
	line, err := fencer.ReadLine(reader)
	if err != nil {
		return fmt.Errorf("handshake failed: %w", err)
	}
	req, err := fencer.DecodeRequest(line)
	if err != nil {
		return fmt.Errorf("handshake failed: %w", err)
	}
	if req.Op == fencer.OpState {
		state := s.state()
		a.reply(fencer.Response{ID: req.ID, State: &state})
		return errPingOnly
	}
	if req.Op != fencer.OpHello {
		return fmt.Errorf("handshake failed: unexpected first request %q", req.Op)
	}
	_ = a.conn.SetReadDeadline(time.Time{})
	if req.Hello.DataDir != s.opts.DataDir {
		err := fmt.Errorf("this fencer manages data directory %s, not %s", s.opts.DataDir, req.Hello.DataDir)
		a.reply(fencer.ErrorResponse(req.ID, err))
		return err
	}
	a.started, a.name = req.Hello.Started, req.Hello.Name
	s.mu.Lock()
	if s.quitting {
		s.mu.Unlock()
		return fencer.ErrClosed // send no response, so the agent retries and reaches the next fencer
	}
	old := s.agent
	if old != nil && a.started < old.started {
		s.mu.Unlock()
		a.reply(fencer.ErrorResponse(req.ID, fmt.Errorf("%w: process %d", fencer.ErrSuperseded, old.pid)))
		return fencer.ErrSuperseded
	}
	if old != nil && old.name != a.name { // after a rename, the agent with the old name would have disconnected
		s.mu.Unlock()
		err := fmt.Errorf("%w (held by member %s, process %d)", fencer.ErrDataDirLocked, old.name, old.pid)
		a.reply(fencer.ErrorResponse(req.ID, err))
		return err
	}
	s.agent = a
	s.sh.spare[spareAgent].Store(int64(a.pid))
	if s.srv != nil {
		s.srv.observed = false // notify the new agent too
	}
	s.mu.Unlock()
	defer s.wakeMonitor()
	if old != nil {
		old.sendClosed(fencer.ErrSuperseded.Error())
	}
	s.setEndpoint(req.Hello.NetFence, false)
	s.log.Info("agent connected", slog.String("name", a.name), slog.Int("pid", a.pid),
		slog.String("incarnation", req.Hello.Incarnation))
	state := s.state()
	a.reply(fencer.Response{ID: req.ID, State: &state})
	s.emitHealth()
	return nil
}

func (s *server) leave(a *agentConn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.agent == a {
		s.agent = nil
		s.sh.spare[spareAgent].Store(0)
		s.idleSince, s.agentLeft = fencer.Now(), fencer.Now()
	}
}

func (s *server) current(a *agentConn) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.agent == a
}

func (s *server) closeAgent(reason string) {
	s.mu.Lock()
	a := s.agent
	s.mu.Unlock()
	if a == nil {
		return
	}
	a.sendClosed(reason)
	select {
	case <-a.done:
	case <-time.After(writeTimeout):
	}
}

// emit sends an event to the agent, if one is connected. An agent that connects later reads State instead.
func (s *server) emit(e fencer.Event) {
	s.mu.Lock()
	a := s.agent
	s.mu.Unlock()
	if a != nil {
		a.reply(fencer.Response{Event: &e})
	}
}

func (a *agentConn) reply(r fencer.Response) {
	line, err := fencer.EncodeLine(r)
	if err != nil {
		a.close()
		return
	}
	select {
	case <-a.gone:
	case a.out <- line:
	default:
		a.close()
	}
}

// sendClosed sends EventClosed and ends the connection.
func (a *agentConn) sendClosed(reason string) {
	a.reply(fencer.Response{Event: &fencer.Event{Kind: fencer.EventClosed, At: fencer.Now(), Reason: reason}})
	a.reply(fencer.Response{}) // end marker; see write
}

// write sends queued lines. An empty response closes the connection once the preceding lines are sent.
func (a *agentConn) write() {
	end, _ := fencer.EncodeLine(fencer.Response{})
	for {
		select {
		case line := <-a.out:
			if string(line) == string(end) {
				a.close()
				return
			}
			_ = a.conn.SetWriteDeadline(time.Now().Add(writeTimeout))
			if _, err := a.conn.Write(line); err != nil {
				a.close()
				return
			}
			_ = a.conn.SetWriteDeadline(time.Time{}) // a leftover deadline would wake the fencer needlessly
		case <-a.gone:
			a.flush()
			return
		}
	}
}

// flush sends the lines that were queued when reading ended, such as the rejection of a hello.
func (a *agentConn) flush() {
	for {
		select {
		case line := <-a.out:
			_ = a.conn.SetWriteDeadline(time.Now().Add(100 * time.Millisecond))
			if _, err := a.conn.Write(line); err != nil {
				return
			}
		default:
			_ = a.conn.Close()
			return
		}
	}
}

// close stops reading and lets the writer finish.
func (a *agentConn) close() {
	a.once.Do(func() {
		close(a.gone)
		_ = a.conn.CloseRead()
	})
}

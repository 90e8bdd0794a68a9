package restapi

import (
	"context"
	"net/http"
	"syscall"

	"golang.org/x/sys/unix"
)

type clientGoneKey struct{}

// withClient makes the end of the request r available to ClientGone.
func withClient(ctx context.Context, r *http.Request) context.Context {
	return context.WithValue(ctx, clientGoneKey{}, r.Context().Done())
}

// ClientGone returns a channel that is closed when the client of the change in ctx has disconnected. A change that has
// not started by then must not start. The channel is nil if the change has no client.
func ClientGone(ctx context.Context) <-chan struct{} {
	gone, _ := ctx.Value(clientGoneKey{}).(<-chan struct{})
	return gone
}

// closedByClient reports whether the client has closed the connection, even if its request is still unread. That is
// the case after the agent was suspended for longer than the client's timeout. The context of the request ends only
// after its handler has begun.
func (c *pooledConn) closedByClient() (closed bool) {
	if c == nil {
		return false
	}
	socket, ok := c.conn.Conn.(syscall.Conn)
	if !ok {
		return false
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return true
	}
	err = raw.Control(func(fd uintptr) {
		n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLRDHUP}}, 0)
		closed = err == nil && n > 0
	})
	return closed || err != nil
}

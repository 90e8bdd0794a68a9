package postgres

import (
	"context"
	"errors"
	"net"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgconn/ctxwatch"
)

// cancelGrace is how long a statement on a local connection may continue after its context was canceled.
const cancelGrace = 100 * time.Millisecond

// gracefulCancel lets a short statement finish although its context was canceled. The driver's default closes the
// connection. Background tasks share the persistent connection and are canceled when a promotion begins, which would
// then wait for a new login and a cold backend. An expired deadline still interrupts the statement at once.
type gracefulCancel struct{ conn net.Conn }

func newGracefulCancel(c *pgconn.PgConn) ctxwatch.Handler { return gracefulCancel{c.Conn()} }

// HandleCancel implements ctxwatch.Handler.
func (h gracefulCancel) HandleCancel(ctx context.Context) {
	deadline := time.Now()
	if errors.Is(ctx.Err(), context.Canceled) {
		deadline = deadline.Add(cancelGrace)
	}
	_ = h.conn.SetDeadline(deadline)
}

// HandleUnwatchAfterCancel implements ctxwatch.Handler.
func (h gracefulCancel) HandleUnwatchAfterCancel() { _ = h.conn.SetDeadline(time.Time{}) }

// dropAfter closes the persistent connection after an error, unless the statement was canceled before it was sent.
func (o *observer) dropAfter(err error) {
	if !errors.Is(err, context.Canceled) || o.conn.IsClosed() || o.conn.PgConn().IsBusy() {
		o.drop()
	}
}

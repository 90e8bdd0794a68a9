package client

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http/httptrace"
	"sync/atomic"
	"time"

	"github.com/pgha/pgha/internal/base/dns"
	"github.com/pgha/pgha/internal/base/errhint"
)

const nameServerHint = "check the name servers in /etc/resolv.conf"

func newDialer(timeout time.Duration) *net.Dialer {
	return &net.Dialer{Timeout: timeout, KeepAlive: -1, Resolver: dns.Resolver()}
}

// lookupTrace records the DNS lookup of a request. The error of a request that times out does not show which step was
// slow.
type lookupTrace struct{ started, resolved atomic.Pointer[time.Time] }

func (l *lookupTrace) attach(ctx context.Context) context.Context {
	return httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		DNSStart: func(httptrace.DNSStartInfo) { l.started.Store(new(time.Now())) },
		DNSDone: func(info httptrace.DNSDoneInfo) {
			if info.Err == nil {
				l.resolved.Store(new(time.Now()))
			}
		},
	})
}

// explain names the lookup of host in a timeout, if it was unfinished or slow. It returns other errors unchanged.
func (l *lookupTrace) explain(err error, host string) error {
	e, ok := errors.AsType[*Error](err)
	started, resolved := l.started.Load(), l.resolved.Load()
	switch {
	case !ok || e.Kind != KindTimeout || started == nil:
		return err
	case resolved == nil || resolved.Before(*started):
		e.Text = "DNS lookup of " + host + " timed out"
	case resolved.Sub(*started) >= dns.ServerTimeout:
		e.Text += fmt.Sprintf(" after a slow DNS lookup (%.1f s)", resolved.Sub(*started).Seconds())
	default:
		return err
	}
	return errhint.With(e, nameServerHint)
}

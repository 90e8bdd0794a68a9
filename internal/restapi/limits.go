package restapi

import (
	"context"
	"io"
	"maps"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/pgha/pgha/internal/base/admission"
)

// Limits on what clients without credentials can cause.
const (
	loginBurst    = 10              // failed logins of one source that meet no delay
	loginInterval = 3 * time.Second // between further attempts
	// maxLoginSources bounds the memory of the login limit.
	maxLoginSources = 4096

	refusalsPerMinute = 10  // that are logged
	maxLoggedText     = 200 // bytes of a path or a user name

	maxReadsPerRoute    = 8 // that run concurrently; further ones wait
	maxReadsPerSource   = maxReadsPerRoute / 2
	maxStreams          = 64
	maxStreamsPerSource = 16
	// streamWait lets a browser replace a stream whose end the server has not noticed yet.
	streamWait = 100 * time.Millisecond
)

// loginLimiter limits failed logins per source, with a token bucket that is stored as the time when it is full again.
type loginLimiter struct {
	mu     sync.Mutex
	fullAt map[netip.Addr]time.Time
}

// attempt returns ErrTooManyLogins if source is over its limit, even for the correct password, which a guess could
// otherwise be told from. It counts an incorrect password and returns ErrWrongPassword.
func (l *loginLimiter) attempt(source netip.Addr, correct bool, now time.Time) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	debt := max(0, l.fullAt[source].Sub(now))
	switch {
	case debt > (loginBurst-1)*loginInterval:
		return ErrTooManyLogins
	case correct:
		return nil
	case l.fullAt == nil:
		l.fullAt = map[netip.Addr]time.Time{}
	case len(l.fullAt) >= maxLoginSources:
		maps.DeleteFunc(l.fullAt, func(_ netip.Addr, full time.Time) bool {
			return !full.After(now) || len(l.fullAt) > maxLoginSources*3/4
		})
	}
	l.fullAt[source] = now.Add(debt + loginInterval)
	return ErrWrongPassword
}

// logLimiter limits the log entries about refused requests.
type logLimiter struct {
	mu              sync.Mutex
	since           time.Time
	logged, omitted int
}

// allow reports whether to log a refusal, and how many were omitted since the last one that was logged.
func (l *logLimiter) allow(now time.Time) (omitted int, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if now.Sub(l.since) >= time.Minute {
		l.since, l.logged = now, 0
	}
	if l.logged == refusalsPerMinute {
		l.omitted++
		return 0, false
	}
	l.logged++
	omitted, l.omitted = l.omitted, 0
	return omitted, true
}

// clip shortens a client's text for the log.
func clip(text string) string {
	if len(text) <= maxLoggedText {
		return text
	}
	return strings.ToValidUTF8(text[:maxLoggedText], "") + "…"
}

type readSlotKey struct{}

// limitReads returns a handler that runs at most maxReadsPerRoute requests at a time. It is for reads that query the
// consensus store or do other work, which must not compete with the lease or with other routes.
func (s *Server) limitReads(next http.HandlerFunc) http.HandlerFunc {
	slots := newQuota(maxReadsPerRoute, maxReadsPerSource)
	return func(w http.ResponseWriter, r *http.Request) {
		// Reads need no body. Discard it now, because net/http would otherwise wait for it while the slot is held.
		if _, err := io.Copy(io.Discard, http.MaxBytesReader(w, r.Body, s.settings.Load().MaxBody)); err != nil {
			s.writeError(w, http.StatusBadRequest, "bad_request", "the request body is incomplete or too large",
				"send GET without a body")
			return
		}
		waiting, cancel := context.WithTimeout(r.Context(), queryTimeout)
		defer cancel()
		release, ok := slots.acquire(waiting, admission.SourceOf(r.RemoteAddr))
		if !ok {
			s.writeBusy(w, "too many requests are in progress")
			return
		}
		defer release()
		next(w, r.WithContext(context.WithValue(r.Context(), readSlotKey{}, release)))
	}
}

// quota limits running requests. A client that does not read its response holds a slot until the write timeout, so one
// source gets only a share of them.
type quota struct {
	all       chan struct{}
	perSource int

	mu       sync.Mutex
	bySource map[netip.Addr]*sourceSlots
}

func newQuota(total, perSource int) *quota {
	return &quota{all: make(chan struct{}, total), perSource: perSource, bySource: map[netip.Addr]*sourceSlots{}}
}

type sourceSlots struct {
	slots    chan struct{}
	requests int // running or waiting; guarded by quota.mu
}

// acquire waits for a slot until ctx ends. release is idempotent.
func (l *quota) acquire(ctx context.Context, source netip.Addr) (release func(), ok bool) {
	l.mu.Lock()
	own := l.bySource[source]
	if own == nil {
		own = &sourceSlots{slots: make(chan struct{}, l.perSource)}
		l.bySource[source] = own
	}
	own.requests++
	l.mu.Unlock()

	var held []chan struct{}
	release = sync.OnceFunc(func() {
		for _, slots := range held {
			<-slots
		}
		l.mu.Lock()
		defer l.mu.Unlock()
		own.requests--
		if own.requests == 0 {
			delete(l.bySource, source)
		}
	})
	for _, slots := range []chan struct{}{own.slots, l.all} {
		select {
		case slots <- struct{}{}:
			held = append(held, slots)
		case <-ctx.Done():
			release()
			return nil, false
		}
	}
	return release, true
}

func (s *Server) writeBusy(w http.ResponseWriter, message string) {
	w.Header().Set("Retry-After", "5")
	s.writeError(w, http.StatusServiceUnavailable, "busy", message, "try again in a moment")
}

// Stream turns a GET request of a mounted handler into a long-lived response, such as server-sent events. It clears the
// connection's deadlines, so the handler must set a write deadline for each event. The handler must return when the
// request's context ends, and then call done. If there are too many streams, Stream responds with 503 and returns
// ErrTooManyStreams.
func (s *Server) Stream(w http.ResponseWriter, r *http.Request) (done func(), err error) {
	waiting, cancel := context.WithTimeout(r.Context(), streamWait)
	defer cancel()
	done, ok := s.streams.acquire(waiting, admission.SourceOf(r.RemoteAddr))
	if !ok {
		s.writeBusy(w, ErrTooManyStreams.Error())
		return nil, ErrTooManyStreams
	}
	if release, ok := r.Context().Value(readSlotKey{}).(func()); ok {
		release()
	}
	control := http.NewResponseController(w)
	_ = control.SetReadDeadline(time.Time{}) // as in runChange
	_ = control.SetWriteDeadline(time.Time{})
	return done, nil
}

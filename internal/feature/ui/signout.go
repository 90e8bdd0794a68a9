package ui

import (
	"cmp"
	"context"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/storekey"
)

// signedOutKey lists the sessions that users have ended before their expiry, so that every member refuses them.
const signedOutKey storekey.Key[endedSessions] = "pgha/signed_out"

const (
	// maxEndedSessions limits the size of the key for each account. Beyond it, the account's oldest sessions all end.
	maxEndedSessions = 32
	// clockMargin keeps an expired session in the list for members whose clocks are behind.
	clockMargin = time.Hour
)

// endedSessions is keyed by user name.
type endedSessions map[string]endedOfUser

// endedOfUser holds times of expiry, in Unix seconds.
type endedOfUser struct {
	Sessions map[string]int64 `json:"sessions,omitempty"` // by ID
	Until    int64            `json:"until,omitempty"`    // also ends each session that expires no later
}

func (all endedSessions) contains(s session) bool {
	_, listed := all[s.User].Sessions[s.id]
	return listed || s.expiry <= all[s.User].Until
}

// merged returns the sessions in all and more, without those that have expired.
func (all endedSessions) merged(more endedSessions, now time.Time) endedSessions {
	out := endedSessions{}
	for _, user := range slices.AppendSeq(slices.Collect(maps.Keys(all)), maps.Keys(more)) {
		u := endedOfUser{Sessions: map[string]int64{}, Until: max(all[user].Until, more[user].Until)}
		maps.Copy(u.Sessions, all[user].Sessions)
		maps.Copy(u.Sessions, more[user].Sessions)
		newestFirst := slices.SortedFunc(maps.Values(u.Sessions), func(a, b int64) int { return cmp.Compare(b, a) })
		if len(newestFirst) > maxEndedSessions {
			u.Until = max(u.Until, newestFirst[maxEndedSessions])
		}
		expired := now.Add(-clockMargin).Unix()
		maps.DeleteFunc(u.Sessions, func(_ string, expiry int64) bool { return expiry <= max(expired, u.Until) })
		if len(u.Sessions) > 0 || u.Until > expired {
			out[user] = u
		}
	}
	return out
}

// signOuts holds the sessions that were ended on this agent. They are refused here even while the store is down.
type signOuts struct {
	retry chan struct{} // signals that the store lacks some of them

	mu    sync.Mutex
	ended endedSessions // replaced, never modified
}

func (o *signOuts) list() endedSessions {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.ended
}

func (o *signOuts) add(s session) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.ended = o.ended.merged(endedSessions{s.User: {Sessions: map[string]int64{s.id: s.expiry}}}, time.Now())
}

// signedOut reports whether s was ended on this agent, or according to a copy of the store.
func (h *Handler) signedOut(s session, snap dcs.Snapshot) bool {
	stored, _ := signedOutKey.In(snap)
	return stored.contains(s) || h.signOuts.list().contains(s)
}

func (h *Handler) publishSignOuts(ctx context.Context) error {
	_, err := signedOutKey.Update(ctx, h.opts.Store, func(stored *endedSessions) {
		*stored = stored.merged(h.signOuts.list(), time.Now())
	})
	return err
}

// retrySignOuts publishes the sign-outs that the store has missed, until ctx ends.
func (h *Handler) retrySignOuts(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-h.signOuts.retry:
		}
		backoff := wait.Backoff{Min: 250 * time.Millisecond, Max: 5 * time.Second}
		for h.publishSignOuts(ctx) != nil {
			if !wait.Sleep(ctx, backoff.Next()) {
				return
			}
		}
	}
}

func (h *Handler) postSignOut(w http.ResponseWriter, r *http.Request, s session) {
	h.signOuts.add(s)
	http.SetCookie(w, h.cookie(r, "", -1))
	if err := h.publishSignOuts(context.WithoutCancel(r.Context())); err != nil {
		h.opts.Log.Warn("could not publish a sign-out from the web UI; retrying", zap.String("user", s.User), zap.Error(err))
		select {
		case h.signOuts.retry <- struct{}{}:
		default:
		}
		h.fail(w, r, http.StatusAccepted, "You are signed out of this member only",
			"Agent "+h.opts.Name+" cannot reach the consensus store, and keeps trying. Until then, the other members "+
				"accept a copy of this session's cookie.")
		return
	}
	http.Redirect(w, r, Path+"/", http.StatusSeeOther)
}

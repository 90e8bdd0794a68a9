package election

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// PatroniTTL is the minimum TTL that Patroni accepts, and therefore the shortest promise that is useful to a Patroni
// leader.
const PatroniTTL = 20 * time.Second

// failsafeWanted returns the failsafe set for the current membership: all members with an API address, and this member.
// It is empty if failsafe mode is off, so that it excludes no member.
func failsafeWanted(v *View) []FailsafeMember {
	if !v.Policy.FailsafeMode {
		return nil
	}
	out := make([]FailsafeMember, 0, len(v.Store.Cluster.Members)+1)
	for i := range v.Store.Cluster.Members {
		m := &v.Store.Cluster.Members[i]
		if m.APIURL != "" {
			out = append(out, FailsafeMember{Name: m.Name, APIURL: m.APIURL})
		}
	}
	// A leader cannot use a set that it is not in.
	if self, ok := failsafeMember(v.Store.Cluster.Failsafe, v.Self.Name); ok && !inFailsafe(out, v.Self.Name) {
		out = append(out, self)
	}
	sortFailsafe(out)
	return out
}

func sortFailsafe(list []FailsafeMember) {
	slices.SortFunc(list, func(a, b FailsafeMember) int {
		return cmp.Or(strings.Compare(a.Name, b.Name), strings.Compare(a.APIURL, b.APIURL))
	})
}

func failsafeMember(list []FailsafeMember, name string) (FailsafeMember, bool) {
	for _, m := range list {
		if m.Name == name {
			return m, true
		}
	}
	return FailsafeMember{}, false
}

// failsafeStale reports whether the failsafe set in the store needs updating. In failsafe mode, a set that omits this
// member is never written.
func failsafeStale(v *View) bool {
	if !v.Policy.FailsafeMode {
		return len(v.Store.Cluster.Failsafe) != 0
	}
	have, want := slices.Clone(v.Store.Cluster.Failsafe), failsafeWanted(v)
	sortFailsafe(have)
	if !inFailsafe(want, v.Self.Name) {
		return false // this member's key does not exist yet
	}
	return !slices.Equal(have, want)
}

// failsafeReady reports whether this leader wrote or confirmed the failsafe set in the current epoch. No other member
// can have changed it since, so no member outside the set can acquire the key.
func (v *View) failsafeReady() bool {
	c := &v.Store.Cluster
	listPublished := v.Policy.FailsafeMode && c.FailsafeRev != 0
	holdsKey := c.Leader.Present && c.Leader.ModRevision == v.LeaderLease.Revision
	return listPublished && holdsKey && v.failsafeExcludes()
}

// failsafeExcludes reports whether the failsafe set keeps all other members from acquiring the key, and no write in
// flight can change that.
func (v *View) failsafeExcludes() bool {
	return inFailsafe(v.Store.Cluster.Failsafe, v.Self.Name) && !v.Failsafe.UnsettledEmpty
}

// promiseTargets returns the members whose promises this leader needs to continue without the store: the other members
// of the failsafe set, and those of any set whose write has an unknown outcome.
func (v *View) promiseTargets() []FailsafeMember {
	var out []FailsafeMember
	for _, list := range [][]FailsafeMember{v.Store.Cluster.Failsafe, v.Failsafe.Unsettled} {
		for _, m := range list {
			if m.Name != v.Self.Name && !slices.Contains(out, m) {
				out = append(out, m)
			}
		}
	}
	sortFailsafe(out)
	return out
}

// RoundInvalid returns the reason why a round in which all contacted members promised does not extend the leader lease,
// or "" if it does. The check uses the set as it is, or may be, at the end of the round.
func RoundInvalid(v View, requested []FailsafeMember) string {
	if !v.failsafeExcludes() {
		return "the failsafe list was removed while promises were being requested"
	}
	for _, m := range v.promiseTargets() {
		if !slices.Contains(requested, m) {
			return m.Name + " was added to the failsafe list while promises were being requested"
		}
	}
	return ""
}

// reliesOnPromises reports whether promises extend the leader lease beyond its last proof, or may do so at any time.
// The failsafe set must not change until the next proof, because members outside it have promised nothing.
func (v *View) reliesOnPromises() bool {
	return v.Failsafe.InFlight || v.Failsafe.FencerUnconfirmed ||
		v.LeaderLease.Held() && v.LeaderLease.Promised > v.LeaderLease.Sent
}

// failsafeDue reports whether a failsafe round is due: the store has been unresponsive for longer than a renewal may
// take, and the last round succeeded a third of the TTL ago or failed long enough ago to retry.
func (v *View) failsafeDue() bool {
	mayStartRound := !v.Failsafe.InFlight && !v.Stopping
	if !v.leads() || !v.failsafeReady() || !mayStartRound {
		return false
	}
	l := &v.LeaderLease
	storeLate := v.Now-l.Sent > firstRoundDelay(l.TTL)
	justEnded := v.Failsafe.DoneAt != 0 && v.Now-v.Failsafe.DoneAt < roundPause(l.TTL)
	return storeLate && v.Now-l.since() >= roundInterval(l.TTL) && !justEnded
}

// MayPromise returns the reason why this member must refuse a failsafe promise to the named primary, or "" if it may
// promise. The fencer must persist the promise before it is given, and no leader race may start between this check and
// that write.
func MayPromise(v View, requester string) string {
	c := &v.Store.Cluster
	vote, _ := c.Vote(v.Self.Name)
	frozeOrVoted := v.Local.Freeze.Recorded || v.Local.Freeze.VoteSent
	switch {
	case requester == v.Self.Name:
		return "the request came from a member with the same name"
	case v.LeaderLease.Held():
		return "it holds the leader key"
	case v.Racing:
		return "its attempt to acquire the leader key has an unknown outcome"
	case !v.Fencer.Alive:
		return "its fencer, which must persist the promise, is not responding"
	case v.writable():
		return "its server is a primary"
	case frozeOrVoted || vote.Active() && v.bound():
		return "it has frozen WAL reception or voted for a failover"
	case v.Fresh() && c.Leader.Present && c.Leader.Name != requester:
		return fmt.Sprintf("%s holds the leader key", c.Leader.Name)
	}
	return ""
}

// PromiseLength returns the duration of a promise, counted from receipt of the request. requested is the TTL that the
// primary specified, or zero.
func PromiseLength(v View, requested time.Duration) time.Duration {
	if requested == 0 {
		requested = PatroniTTL // Patroni does not specify a duration
	}
	return max(requested, LongestPromise(v.Store.Cluster, v.Policy.TTL))
}

// PromiseTooLong returns the reason why a promise of the requested duration must be refused, or "". A shorter promise
// than requested would be unsafe. The limit leaves room for a change of the TTL that this member has not seen.
func PromiseTooLong(v View, requested time.Duration) string {
	if limit := 2 * max(PatroniTTL, LongestPromise(v.Store.Cluster, v.Policy.TTL)); requested > limit {
		return fmt.Sprintf("the requested promise of %s exceeds the limit of %s that follows from ttl",
			requested, limit)
	}
	return ""
}

// LongestPromise returns the duration that a member of this cluster promises to a primary that specifies no TTL. A
// member that has lost its record of promises must wait this long.
func LongestPromise(c Cluster, ttl time.Duration) time.Duration {
	length := max(ttl, c.LeaderEpoch.TTL)
	for _, m := range c.Members {
		if !m.IsPgha() {
			length = max(length, PatroniTTL)
		}
	}
	return length
}

// promised reports whether this member is bound by an unexpired promise.
func (v *View) promised() bool { return v.Fencer.PromiseUntil > v.Now }

// requestPromises requests a promise from every member that could acquire the leader key.
func requestPromises(v *View) Plan {
	targets := v.promiseTargets()
	p := problem(fmt.Sprintf("the consensus store has not responded for %s; failsafe mode is requesting promises from "+
		"%d members not to acquire the leader key", ago(v.Now-v.LeaderLease.Sent), len(targets)),
		"a response from the consensus store", RequestPromises{Members: targets}).wake(freezeWake)
	if v.Failsafe.Refused != "" {
		p.Reason += "; the last attempt failed: " + v.Failsafe.Refused
	}
	return p
}

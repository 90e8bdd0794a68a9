package restapi

import (
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// snapshot holds everything that one response depends on. It is read once per request.
type snapshot struct {
	*api.State
	now    election.Instant
	until  election.Instant // until when this node may report itself as the leader
	leader bool             // until is in the future
	view   bool             // the last loaded cluster view is still valid
}

func observe(node Observer) snapshot { return observeAs(node, node.State()) }

// roleUnknown reports whether a new agent has yet to determine its role. The port may have stayed open across the
// restart while the server kept running (see Options.StartupWait).
func (s *Server) roleUnknown(m snapshot) bool {
	mayLead := m.View.Leader == "" || m.View.Leader == m.Name
	undecided := !m.leader && (m.Server.State == "" || mayLead)
	return undecided && time.Now().Before(s.startupDeadline)
}

// check evaluates a health check and returns its HTTP status. If a failing check is about to pass, it waits briefly,
// because the load balancer would not retry until its next interval.
func (s *Server) check(w http.ResponseWriter, r *http.Request) (m snapshot, code int) {
	q := parseQuery(r)
	if c, held := parseBalancerCheck(r, q); held {
		m, code = s.holdCheck(r, q, c)
		m.reportTimeouts(w.Header())
		return m, code
	}
	for start := time.Now(); ; {
		m = observe(s.node)
		ok := m.healthy(r.URL.Path, q)
		aboutToLead := m.becomingLeader() || m.awaitsConfirmation(r.URL.Path, q)
		mayPass := s.roleUnknown(m) || aboutToLead && time.Since(start) <= leaderWait
		if ok || !mayPass {
			return m, healthCode(ok)
		}
		select {
		case <-r.Context().Done():
			return m, healthCode(ok)
		case <-time.After(checkPollInterval):
		}
	}
}

// leaderWait is how long a health check waits for a leader that is starting, being promoted or awaiting a confirmation.
const leaderWait = time.Second

// checkPollInterval is how often a waiting health check is reevaluated.
const checkPollInterval = 5 * time.Millisecond

// observeAs is like observe but uses the given State.
func observeAs(node Observer, st *api.State) snapshot {
	// Read LeaderUntil before Now, so that a deadline that passes between the two reads counts as passed.
	until := node.LeaderUntil()
	now := node.Now()
	return snapshot{State: st, now: now, until: until, leader: now < until, view: now < st.ViewUntil}
}

// leaderFor returns how much longer this node may report itself as the leader.
func (m snapshot) leaderFor() time.Duration { return max(0, m.until-m.now) }

// serverState returns the state to report (row R-041). It is unknown if a running server does not respond or has not
// been observed for twice the ttl. In the latter case the main loop is hung, and a stale observation must not keep a
// standby in a load balancer.
func (m snapshot) serverState() election.MemberState {
	s := m.Server
	if s.State == "" || s.State == election.StateRunning && !s.Responding {
		return election.StateUnknown
	}
	if s.State == election.StateRunning && m.TTL > 0 && m.now > s.ObservedAt+2*m.TTL {
		return election.StateUnknown
	}
	return s.State
}

func (m snapshot) running() bool { return m.serverState() == election.StateRunning }

// serves reports whether the server is running and accepts new sessions.
func (m snapshot) serves() bool { return m.running() && !m.Server.RefusesSessions }

func (m snapshot) clusterUnlocked() bool { return !m.view || m.View.Leader == "" }

func (m snapshot) failsafeActive() bool { return m.now < m.FailsafeUntil }

// roleDecides implements row R-016 for the leader of a standby cluster, which accepts no writes. In pause mode without
// the consensus store, the server's role is the only information available.
func (m snapshot) roleDecides() bool { return m.Pause && !m.view }

// pausedPrimary implements row R-016 for a primary, which is not demoted in pause mode when the consensus store is
// lost. This is the only case in which /primary may return 200 after the lease deadline. The other members must confirm
// the pause, because they could otherwise have elected a successor.
func (m snapshot) pausedPrimary() bool {
	return m.Pause && m.now < m.PauseConfirmedUntil && m.Server.IsPrimary() && (!m.view || m.View.Leader == m.Name)
}

// becomingLeader reports whether this member holds the leader key and its server is about to accept connections.
func (m snapshot) becomingLeader() bool {
	return m.LeaderRevision != 0 && (m.Server.State == election.StateStarting ||
		m.Job != nil && m.Job.Kind == election.JobPromote && !m.Server.IsPrimary())
}

// awaitsConfirmation reports whether a check fails only because the leader's last confirmation or renewal has just
// expired. On a busy host the next one is usually milliseconds away. The wait is a fraction of the failover timeout,
// because a load balancer keeps an isolated leader meanwhile (hazard 12 in docs/development/proofs.md).
func (m snapshot) awaitsConfirmation(path string, q query) bool {
	if m.leader || m.until == 0 || m.now-m.until >= m.FailoverTimeout/3 {
		return false
	}
	m.leader = true
	return m.healthy(path, q)
}

func (m snapshot) primary() bool {
	if m.Server.Writable == pgstate.No || m.Server.State == election.StateStarting || m.Server.RefusesSessions {
		return false
	}
	if m.pausedPrimary() {
		return true
	}
	// A cluster that is being converted to a standby cluster has a primary until that is demoted.
	return m.leader && (!m.View.StandbyCluster || m.Server.IsPrimary())
}

func (m snapshot) standbyLeader() bool {
	if m.roleDecides() {
		return m.Server.Role == api.RoleStandbyLeader
	}
	inRecovery := m.Server.Role == api.RoleReplica || m.Server.Role == api.RoleStandbyLeader
	return m.leader && m.View.StandbyCluster && inRecovery
}

func (m snapshot) anyLeader() bool {
	return m.leader || m.pausedPrimary() || m.roleDecides() && m.Server.Role == api.RoleStandbyLeader
}

// leaderPosition returns the leader's highest WAL position known to this node.
func (m snapshot) leaderPosition() pgstate.LSN {
	p := m.Server.LatestEnd
	if m.view {
		p = max(p, m.View.LeaderOptime)
	}
	return p
}

func (m snapshot) replica(q query) bool {
	if !m.serves() || m.Server.Role != api.RoleReplica || m.NoLoadBalance || m.AvoidsReads {
		return false
	}
	if m.leader && m.View.StandbyCluster {
		return false
	}
	if want, ok := q.get("replication_state"); ok && want != m.Server.ReplicationState {
		return false
	}
	limit, ok := q.bytes("lag")
	return !ok || !behind(m.leaderPosition(), m.Server.Replayed, limit)
}

// behind reports whether local is more than limit bytes behind leader.
func behind(leader, local pgstate.LSN, limit int64) bool {
	if limit < 0 {
		// A negative limit would require a standby to be ahead of the leader.
		return true
	}
	return pgstate.Behind(leader, local) > uint64(limit)
}

// healthy evaluates one health check. Row R-004 defines the order of the names and that they match anywhere in the
// path, because deployed load balancers use paths such as /replica/ and /master?x.
func (m snapshot) healthy(path string, q query) bool {
	has := func(s string) bool { return strings.Contains(path, s) }
	switch {
	case path == "/" || path == "":
		return m.primary()
	case has("standby_leader") || has("standby-leader"):
		return m.standbyLeader()
	case has("leader"):
		return m.anyLeader()
	case has("master") || has("primary") || has("read-write"):
		return m.primary()
	}
	return m.healthyTagged(path, q) && m.tagsMatch(q)
}

// healthyTagged evaluates the checks to which tag_ parameters apply (row R-031).
func (m snapshot) healthyTagged(path string, q query) bool {
	has := func(s string) bool { return strings.Contains(path, s) }
	writer := func() bool { return (m.primary() || m.standbyLeader()) && !m.AvoidsReads }
	switch {
	case has("replica"):
		return m.replica(q)
	case has("read-only") && !has("sync") && !has("quorum"):
		return writer() || m.replica(q)
	case has("health"):
		return m.serves()
	case !m.view:
		return false // row R-024: the synchronous standbys are unknown
	}
	switch path {
	case "/sync", "/synchronous":
		return m.View.SyncStandby && m.replica(q)
	case "/quorum":
		return m.View.QuorumStandby && m.replica(q)
	case "/async", "/asynchronous":
		return !m.View.SyncStandby && !m.View.QuorumStandby && m.replica(q)
	case "/read-only-sync", "/read-only-synchronous":
		return writer() || m.View.SyncStandby && m.replica(q)
	case "/read-only-quorum":
		return writer() || m.View.QuorumStandby && m.replica(q)
	}
	return false
}

func (m snapshot) tagsMatch(q query) bool {
	for name, values := range q {
		tag, ok := strings.CutPrefix(name, "tag_")
		if !ok {
			continue
		}
		have, ok := m.Tags[tag]
		if !ok || tagText(have) != values[0] {
			return false
		}
	}
	return true
}

// live implements /liveness (row R-026). A member that is not the primary gets twice the time, because no other member
// depends on it.
func (m snapshot) live() bool {
	if m.Pause {
		return true
	}
	allowance := 2 * m.TTL
	if m.Server.IsPrimary() && m.Server.State == election.StateRunning {
		allowance = m.TTL
	}
	return m.now < m.NextLoop+allowance
}

// ready implements /readiness (rows ).
func (m snapshot) ready(q query) bool {
	// A kept standby is stopped on purpose. If it were unready, it would block helm --wait and every node drain.
	if m.leader || m.serverState() == election.StateKept {
		return true
	}
	if !m.serves() || m.Server.ReplicationState != "streaming" {
		return false
	}
	if !m.view && m.Server.LatestEnd == 0 {
		return m.failsafeActive()
	}
	local := m.Server.Replayed
	if mode, _ := q.get("mode"); mode == "write" {
		local = m.Server.ReceivedOrReplayed()
	}
	limit, ok := q.bytes("lag")
	if !ok {
		limit = m.View.MaximumLag
	}
	return !behind(m.leaderPosition(), local, limit)
}

// query holds a request's parameters. Only the first value of each is used (row R-032).
type query url.Values

func (q query) get(name string) (string, bool) {
	v := q[name]
	if len(v) == 0 {
		return "", false
	}
	return v[0], true
}

// bytes parses a size parameter such as 10MB. ok is false if it is missing or invalid, which means no limit (row
//
func (q query) bytes(name string) (int64, bool) {
	v, ok := q.get(name)
	if !ok {
		return 0, false
	}
	n, err := pgoptions.ParseBytes(v, 1)
	return n, err == nil
}

func parseQuery(r *http.Request) query {
	if r.URL.RawQuery == "" {
		return nil
	}
	// ParseQuery returns the valid parameters even on error, and a health check uses them.
	values, _ := url.ParseQuery(r.URL.RawQuery)
	for name, given := range values { // templates produce "lag=" for an unset value
		values[name] = slices.DeleteFunc(given, func(v string) bool { return v == "" })
		if len(values[name]) == 0 {
			delete(values, name)
		}
	}
	return query(values)
}

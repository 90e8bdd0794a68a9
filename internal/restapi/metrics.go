package restapi

import (
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/metric"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// metricsHandler serves the metrics of rows from the published State, together with the agent's metrics
// from extra.
func metricsHandler(node Observer, extra prometheus.Gatherer) http.Handler {
	registry := prometheus.NewRegistry()
	registry.MustRegister(metric.Collector(func(out metric.Scrape) {
		m := scrape{observe(node), out}
		m.addServer()
		m.addPositions()
		m.addCluster()
		m.addPgha()
		m.addQuorum()
	}))
	gatherers := prometheus.Gatherers{registry}
	if extra != nil {
		gatherers = append(gatherers, extra)
	}
	return promhttp.HandlerFor(gatherers, promhttp.HandlerOpts{
		// One broken metric must not hide the others.
		ErrorHandling:       promhttp.ContinueOnError,
		MaxRequestsInFlight: 8,
		Timeout:             queryTimeout,
	})
}

// scrape sends the metrics of one request. All values come from one snapshot.
type scrape struct {
	snapshot
	out metric.Scrape
}

func (m scrape) number(name, help string, value float64) {
	m.out.Gauge(name, help, value, "scope", m.Scope, "name", m.Name)
}

func (m scrape) counter(name, help string, value uint64, labels ...string) {
	m.out.Counter(name, help, float64(value), append(labels, "scope", m.Scope, "name", m.Name)...)
}

func (m scrape) flag(name, help string, set bool) {
	var value float64
	if set {
		value = 1
	}
	m.number(name, help, value)
}

func epoch(t time.Time) float64 {
	if t.IsZero() {
		return 0
	}
	return float64(t.UnixMicro()) / 1e6
}

// addServer adds the metrics of rows.
func (m scrape) addServer() {
	m.number("patroni_version", "Patroni version that this agent is compatible with, without dots.",
		versionNumber(m.Version))
	m.flag("patroni_postgres_running", "1 if PostgreSQL is running.", m.running())
	m.number("patroni_postmaster_start_time", "Start time of the postmaster in seconds since the epoch, 0 if unknown.",
		epoch(m.responding().StartTime))
	m.flag("patroni_primary", "1 if PostgreSQL runs as a primary, regardless of the leader key.",
		m.Server.Role == api.RolePrimary)
	m.flag("patroni_master", "Same as patroni_primary, for alerts written before Patroni 4.",
		m.Server.Role == api.RolePrimary)
	m.flag("patroni_standby_leader", "1 if this node is the leader of a standby cluster.",
		m.Server.Role == api.RoleStandbyLeader)
	m.flag("patroni_replica", "1 if PostgreSQL is a replica.", m.Server.Role == api.RoleReplica)
	if m.responding().Version > 0 {
		m.flag("patroni_postgres_streaming", "1 if PostgreSQL is streaming.", m.Server.ReplicationState == "streaming")
		m.flag("patroni_postgres_in_archive_recovery", "1 if PostgreSQL is replaying WAL from the archive.",
			m.Server.ReplicationState == "in archive recovery")
	}
	m.number("patroni_postgres_server_version", "Version of PostgreSQL, 0 if unknown.",
		float64(m.responding().Version))
	m.number("patroni_postgres_timeline", "Timeline of PostgreSQL, 0 if unknown.", float64(m.responding().Timeline))
	legend, number := stateNumber(m.serverState())
	m.number("patroni_postgres_state", "State of PostgreSQL as a number. Values: "+legend, float64(number))
}

// addPositions adds the metrics of rows.
func (m scrape) addPositions() {
	var primary, standby api.ServerState
	if m.Server.IsPrimary() {
		primary = m.responding()
	} else {
		standby = m.responding()
	}
	m.counter("patroni_xlog_location", "WAL write position of the primary in bytes, 0 on a standby.",
		uint64(primary.Location))
	m.counter("patroni_xlog_received_location", "WAL position received by the standby in bytes, 0 on a primary.",
		uint64(standby.ReceivedOrReplayed()))
	m.counter("patroni_xlog_replayed_location", "WAL position replayed by the standby in bytes, 0 on a primary.",
		uint64(standby.Replayed))
	m.number("patroni_xlog_replayed_timestamp", "Commit time of the last replayed transaction, 0 if none.",
		epoch(standby.ReplayedTimestamp))
	m.flag("patroni_xlog_paused", "1 if WAL replay is paused.", standby.ReplayPaused)
}

// addCluster adds the metrics of rows.
func (m scrape) addCluster() {
	standby := m.view && !m.Server.IsPrimary()
	m.flag("patroni_sync_standby", "1 if this node is a synchronous standby.", standby && m.View.SyncStandby)
	m.flag("patroni_quorum_standby", "1 if this node is a quorum standby.", standby && m.View.QuorumStandby)
	m.flag("patroni_cluster_unlocked", "1 if no leader is known.", m.clusterUnlocked())
	m.flag("patroni_failsafe_mode_is_active", "1 if failsafe mode is active.", m.failsafeActive())
	m.flag("patroni_failsafe_mode_enabled", "1 if failsafe mode is enabled.", m.View.FailsafeMode)
	m.flag("patroni_failsafe_member", "1 if this node is listed as a failsafe member.", m.View.FailsafeMember)
	m.number("patroni_dcs_last_seen", "Time of the last contact with the consensus store in seconds since the epoch.",
		epoch(m.DCSLastSeen.Truncate(time.Second)))
	m.flag("patroni_pending_restart", "1 if PostgreSQL must be restarted for settings to take effect.",
		m.PendingRestart)
	m.flag("patroni_is_paused", "1 if automatic failover is paused.", m.Pause)
	m.number("patroni_failover_priority", "Effective failover priority of this node.", float64(m.FailoverPriority))
}

// addPgha adds the metrics that depend on the time of the request. The agent registers the other pgha_ metrics.
func (m scrape) addPgha() {
	m.number("pgha_leader_remaining_seconds", "Time for which this node may still report itself as the leader.",
		m.leaderFor().Seconds())
	m.number("pgha_observation_age_seconds", "Age of the last observation of the local PostgreSQL server.",
		(m.now - m.Server.ObservedAt).Seconds())
}

// addQuorum adds the metrics for votes, promises and the set of voters.
func (m scrape) addQuorum() {
	n := m.Counters
	m.counter("pgha_votes_cast_total", "Votes cast by this member in quorum failovers.", n.VotesCast)
	m.counter("pgha_freezes_total", "Number of times this member froze its WAL receiver in order to vote.", n.Freezes)
	m.counter("pgha_abandoned_freezes_total", "Freezes that ended without a leader change.", n.AbandonedFreezes)
	m.counter("pgha_quorum_failovers_total", "Quorum failovers in which this member became the leader.",
		n.QuorumFailovers)
	m.counter("pgha_failsafe_promises_total",
		"Failsafe promises given by this member to a leader that could not reach the consensus store.",
		n.PromisesGiven)
	for result, rounds := range map[string]uint64{"ok": n.FailsafeRoundsOK, "failed": n.FailsafeRoundsFailed} {
		m.counter("pgha_failsafe_rounds_total",
			"Rounds in which this leader requested failsafe promises because it could not reach the consensus store.",
			rounds, "result", result)
	}
	m.number("pgha_sync_voters", "Members whose acknowledgment counts for a commit, 0 unless this member leads a "+
		"synchronous cluster.",
		float64(len(m.Sync.Voters)))
	m.number("pgha_sync_wait", "Number of voters that a commit waits for.", float64(m.Sync.Wait))
	m.number("pgha_sync_quorum", "Number of votes that a quorum failover needs.", float64(m.Sync.Quorum))
	m.number("pgha_sync_lowered_settings",
		"Server, database, role and subscription settings with synchronous_commit below on.",
		float64(m.Sync.Lowered))
	m.flag("pgha_sync_applied", "1 if PostgreSQL is confirmed to have applied the current synchronous_standby_names.",
		m.Sync.Applied == api.Tristate(pgstate.Yes))
}

// responding returns the server's state, or the zero value if the server did not respond.
func (m snapshot) responding() api.ServerState {
	if !m.Server.Responding {
		return api.ServerState{}
	}
	return m.Server
}

// versionNumber converts 4.1.4 to 40104 (row R-072).
func versionNumber(version string) float64 {
	var major, minor, patch int
	if _, err := fmt.Sscanf(version, "%d.%d.%d", &major, &minor, &patch); err != nil {
		return 0
	}
	return float64(major*10000 + minor*100 + patch)
}

// stateNumber returns a legend of the fixed state numbers of row R-096, and the number of state.
func stateNumber(state election.MemberState) (legend string, number int) {
	order := []struct{ name, state string }{
		{"initdb", "initializing new cluster"},
		{"initdb_failed", "initdb failed"},
		{"custom_bootstrap", "running custom bootstrap script"},
		{"custom_bootstrap_failed", "custom bootstrap failed"},
		{"creating_replica", "creating replica"},
		{"running", "running"},
		{"starting", "starting"},
		{"bootstrap_starting", "starting after custom bootstrap"},
		{"start_failed", "start failed"},
		{"restarting", "restarting"},
		{"restart_failed", "restart failed"},
		{"stopping", "stopping"},
		{"stopped", "stopped"},
		{"stop_failed", "stop failed"},
		{"crashed", "crashed"},
	}
	number = -1
	var list []string
	for i, o := range order {
		if o.state == string(state) {
			number = i
		}
		list = append(list, strconv.Itoa(i)+"="+o.name)
	}
	return strings.Join(append(list, "-1=unknown"), ", "), number
}

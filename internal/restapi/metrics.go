package restapi

import (
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/pgha/pgha/internal/election"
)

// metricsHandler serves the metrics of rows from the published State, together with the agent's metrics
// from extra.
func metricsHandler(node Observer, extra prometheus.Gatherer) http.Handler {
	registry := prometheus.NewRegistry()
	registry.MustRegister(newCollector(node))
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

// gauge describes a metric and computes it from a snapshot. The metric is omitted if ok is false.
type gauge struct {
	desc  *prometheus.Desc
	kind  prometheus.ValueType
	value func(snapshot) (v float64, ok bool)
}

type collector struct {
	node   Observer
	gauges []gauge
}

// Describe implements prometheus.Collector.
func (c *collector) Describe(ch chan<- *prometheus.Desc) {
	for _, g := range c.gauges {
		ch <- g.desc
	}
}

// Collect implements prometheus.Collector. All values come from one snapshot.
func (c *collector) Collect(ch chan<- prometheus.Metric) {
	m := observe(c.node)
	for _, g := range c.gauges {
		if v, ok := g.value(m); ok {
			ch <- prometheus.MustNewConstMetric(g.desc, g.kind, v, m.Scope, m.Name)
		}
	}
}

func newCollector(node Observer) *collector {
	c := &collector{node: node}
	c.addServer()
	c.addPositions()
	c.addCluster()
	c.addPgha()
	c.addQuorum()
	return c
}

func (c *collector) add(name, help string, kind prometheus.ValueType, value func(snapshot) (float64, bool)) {
	desc := prometheus.NewDesc(name, help, []string{"scope", "name"}, nil)
	c.gauges = append(c.gauges, gauge{desc, kind, value})
}

func (c *collector) number(name, help string, value func(snapshot) float64) {
	c.add(name, help, prometheus.GaugeValue, func(m snapshot) (float64, bool) { return value(m), true })
}

func (c *collector) counter(name, help string, value func(snapshot) float64) {
	c.add(name, help, prometheus.CounterValue, func(m snapshot) (float64, bool) { return value(m), true })
}

func (c *collector) flag(name, help string, value func(snapshot) bool) {
	c.number(name, help, func(m snapshot) float64 { return one(value(m)) })
}

func one(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

func epoch(t time.Time) float64 {
	if t.IsZero() {
		return 0
	}
	return float64(t.UnixMicro()) / 1e6
}

// addServer adds the metrics of rows.
func (c *collector) addServer() {
	c.number("patroni_version", "Patroni version that this agent is compatible with, without dots.",
		func(m snapshot) float64 { return versionNumber(m.Version) })
	c.flag("patroni_postgres_running", "1 if PostgreSQL is running.", snapshot.running)
	c.number("patroni_postmaster_start_time", "Start time of the postmaster in seconds since the epoch, 0 if unknown.",
		func(m snapshot) float64 { return epoch(m.responding().StartTime) })
	c.flag("patroni_primary", "1 if PostgreSQL runs as a primary, regardless of the leader key.",
		func(m snapshot) bool { return m.Server.Role == RolePrimary })
	c.flag("patroni_master", "Same as patroni_primary, for alerts written before Patroni 4.",
		func(m snapshot) bool { return m.Server.Role == RolePrimary })
	c.flag("patroni_standby_leader", "1 if this node is the leader of a standby cluster.",
		func(m snapshot) bool { return m.Server.Role == RoleStandbyLeader })
	c.flag("patroni_replica", "1 if PostgreSQL is a replica.",
		func(m snapshot) bool { return m.Server.Role == RoleReplica })
	known := func(value func(snapshot) bool) func(snapshot) (float64, bool) {
		return func(m snapshot) (float64, bool) { return one(value(m)), m.responding().Version > 0 }
	}
	c.add("patroni_postgres_streaming", "1 if PostgreSQL is streaming.", prometheus.GaugeValue,
		known(func(m snapshot) bool { return m.Server.ReplicationState == "streaming" }))
	c.add("patroni_postgres_in_archive_recovery", "1 if PostgreSQL is replaying WAL from the archive.",
		prometheus.GaugeValue,
		known(func(m snapshot) bool { return m.Server.ReplicationState == "in archive recovery" }))
	c.number("patroni_postgres_server_version", "Version of PostgreSQL, 0 if unknown.",
		func(m snapshot) float64 { return float64(m.responding().Version) })
	c.number("patroni_postgres_timeline", "Timeline of PostgreSQL, 0 if unknown.",
		func(m snapshot) float64 { return float64(m.responding().Timeline) })
	legend, number := stateNumbers()
	c.number("patroni_postgres_state", "State of PostgreSQL as a number. Values: "+legend,
		func(m snapshot) float64 { return number(m.serverState()) })
}

// addPositions adds the metrics of rows.
func (c *collector) addPositions() {
	standby := func(value func(ServerState) float64) func(snapshot) float64 {
		return func(m snapshot) float64 {
			if s := m.responding(); s.Responding && !s.IsPrimary() {
				return value(s)
			}
			return 0
		}
	}
	c.counter("patroni_xlog_location", "WAL write position of the primary in bytes, 0 on a standby.",
		func(m snapshot) float64 {
			if s := m.responding(); s.IsPrimary() {
				return float64(s.Location)
			}
			return 0
		})
	c.counter("patroni_xlog_received_location", "WAL position received by the standby in bytes, 0 on a primary.",
		standby(func(s ServerState) float64 { return float64(s.received()) }))
	c.counter("patroni_xlog_replayed_location", "WAL position replayed by the standby in bytes, 0 on a primary.",
		standby(func(s ServerState) float64 { return float64(s.Replayed) }))
	c.number("patroni_xlog_replayed_timestamp", "Commit time of the last replayed transaction, 0 if none.",
		standby(func(s ServerState) float64 { return epoch(s.ReplayedTimestamp) }))
	c.number("patroni_xlog_paused", "1 if WAL replay is paused.",
		standby(func(s ServerState) float64 { return one(s.ReplayPaused) }))
}

// addCluster adds the metrics of rows.
func (c *collector) addCluster() {
	synchronous := func(value func(ViewState) bool) func(snapshot) bool {
		return func(m snapshot) bool { return m.view && !m.Server.IsPrimary() && value(m.View) }
	}
	c.flag("patroni_sync_standby", "1 if this node is a synchronous standby.",
		synchronous(func(v ViewState) bool { return v.SyncStandby }))
	c.flag("patroni_quorum_standby", "1 if this node is a quorum standby.",
		synchronous(func(v ViewState) bool { return v.QuorumStandby }))
	c.flag("patroni_cluster_unlocked", "1 if no leader is known.", snapshot.clusterUnlocked)
	c.flag("patroni_failsafe_mode_is_active", "1 if failsafe mode is active.", snapshot.failsafeActive)
	c.flag("patroni_failsafe_mode_enabled", "1 if failsafe mode is enabled.",
		func(m snapshot) bool { return m.View.FailsafeMode })
	c.flag("patroni_failsafe_member", "1 if this node is listed as a failsafe member.",
		func(m snapshot) bool { return m.View.FailsafeMember })
	c.number("patroni_dcs_last_seen", "Time of the last contact with the consensus store in seconds since the epoch.",
		func(m snapshot) float64 {
			if m.DCSLastSeen.IsZero() {
				return 0
			}
			return float64(m.DCSLastSeen.Unix())
		})
	c.flag("patroni_pending_restart", "1 if PostgreSQL must be restarted for settings to take effect.",
		func(m snapshot) bool { return m.PendingRestart })
	c.flag("patroni_is_paused", "1 if automatic failover is paused.", func(m snapshot) bool { return m.Pause })
	c.number("patroni_failover_priority", "Effective failover priority of this node.",
		func(m snapshot) float64 { return float64(m.FailoverPriority) })
}

// addPgha adds the metrics that depend on the time of the request. The agent registers the other pgha_ metrics.
func (c *collector) addPgha() {
	c.number("pgha_leader_remaining_seconds", "Time for which this node may still report itself as the leader.",
		func(m snapshot) float64 { return m.leaderFor().Seconds() })
	c.number("pgha_observation_age_seconds", "Age of the last observation of the local PostgreSQL server.",
		func(m snapshot) float64 { return (m.now - m.Server.ObservedAt).Seconds() })
}

// addQuorum adds the metrics for votes, promises and the set of voters.
func (c *collector) addQuorum() {
	count := func(name, help string, value func(Counters) uint64) {
		c.counter(name, help, func(m snapshot) float64 { return float64(value(m.State.Counters)) })
	}
	count("pgha_votes_cast_total", "Votes cast by this member in quorum failovers.",
		func(n Counters) uint64 { return n.VotesCast })
	count("pgha_freezes_total", "Number of times this member froze its WAL receiver in order to vote.",
		func(n Counters) uint64 { return n.Freezes })
	count("pgha_abandoned_freezes_total", "Freezes that ended without a leader change.",
		func(n Counters) uint64 { return n.AbandonedFreezes })
	count("pgha_quorum_failovers_total", "Quorum failovers in which this member became the leader.",
		func(n Counters) uint64 { return n.QuorumFailovers })
	count("pgha_failsafe_promises_total",
		"Failsafe promises given by this member to a leader that could not reach the consensus store.",
		func(n Counters) uint64 { return n.PromisesGiven })
	count(
		"pgha_sync_waits_cancelled_total",
		"Commits acknowledged before they were replicated, because the synchronous wait was canceled.",
		func(n Counters) uint64 { return n.SyncWaitsCancelled },
	)
	c.labeled("pgha_failsafe_rounds_total", "Rounds in which this leader requested failsafe promises because it "+
		"could not reach the consensus store.",
		"result", map[string]func(snapshot) float64{
			"ok":     func(m snapshot) float64 { return float64(m.State.Counters.FailsafeRoundsOK) },
			"failed": func(m snapshot) float64 { return float64(m.State.Counters.FailsafeRoundsFailed) },
		})
	c.number("pgha_sync_voters", "Members whose acknowledgment counts for a commit, 0 unless this member leads a "+
		"synchronous cluster.",
		func(m snapshot) float64 { return float64(len(m.State.Sync.Voters)) })
	c.number("pgha_sync_wait", "Number of voters that a commit waits for.",
		func(m snapshot) float64 { return float64(m.State.Sync.Wait) })
	c.number("pgha_sync_quorum", "Number of votes that a quorum failover needs.",
		func(m snapshot) float64 { return float64(m.State.Sync.Quorum) })
	c.number("pgha_sync_lowered_settings",
		"Server, database, role and subscription settings with synchronous_commit below on.",
		func(m snapshot) float64 { return float64(m.State.Sync.Lowered) })
	c.flag("pgha_sync_applied", "1 if PostgreSQL is confirmed to have applied the current synchronous_standby_names.",
		func(m snapshot) bool { return m.State.Sync.Applied == election.Yes })
}

// labeled adds a counter with one additional label.
func (c *collector) labeled(name, help, label string, values map[string]func(snapshot) float64) {
	for labelValue, value := range values {
		desc := prometheus.NewDesc(name, help, []string{"scope", "name"}, prometheus.Labels{label: labelValue})
		c.gauges = append(c.gauges, gauge{
			desc, prometheus.CounterValue,
			func(m snapshot) (float64, bool) { return value(m), true },
		})
	}
}

// responding returns the server's state, or the zero value if the server did not respond.
func (m snapshot) responding() ServerState {
	if !m.Server.Responding {
		return ServerState{}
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

// stateNumbers returns a legend of the fixed state numbers of row R-096, and a function that maps a state to its
// number.
func stateNumbers() (legend string, number func(election.MemberState) float64) {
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
	numbers := map[election.MemberState]float64{}
	var list []string
	for i, o := range order {
		numbers[election.MemberState(o.state)] = float64(i)
		list = append(list, strconv.Itoa(i)+"="+o.name)
	}
	return strings.Join(append(list, "-1=unknown"), ", "), func(s election.MemberState) float64 {
		if n, ok := numbers[s]; ok {
			return n
		}
		return -1
	}
}

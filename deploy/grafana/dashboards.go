package main

import (
	"github.com/grafana/grafana-foundation-sdk/go/common"
	"github.com/grafana/grafana-foundation-sdk/go/dashboard"
)

const (
	hour = 3600
	day  = 24 * hour

	diskUsed    = `1 - pgha_disk_free_bytes{AGENT} / pgha_disk_size_bytes{AGENT}`
	connections = `pg_connections_used{POSTGRES} / pg_connections_allowed{POSTGRES}`
)

func clusterDashboard() *dashboard.DashboardBuilder {
	const leads = `(patroni_primary{AGENT} + patroni_standby_leader{AGENT})`
	return newDashboard("cluster", "Cluster", "6h").
		WithPanel(numbers("Leader", "none", query("{{name}}", leads+` * patroni_postgres_running{AGENT} == 1`)).
			TextMode(common.BigValueTextModeName).NoValue("none")).
		WithPanel(number("Streaming standbys", "none", `sum(patroni_postgres_streaming{AGENT})`)).
		WithPanel(number("Missing members", "none", `sum(max by (member) (pgha_member_missing{AGENT}))`, 1)).
		WithPanel(number("Largest lag", "bytes", `max(pgha_replication_lag_bytes{AGENT})`, 100e6)).
		WithPanel(number("Fullest volume", "percentunit", `max(`+diskUsed+`)`, 0.70, 0.85)).
		WithPanel(number("Timeline", "none", `max(patroni_postgres_timeline{AGENT})`)).
		WithPanel(timeline("Roles",
			query("{{name}}", `max by (name) (patroni_postgres_running{AGENT} * (1 + `+leads+`) or 0 * up{AGENT})`),
			state{"down", "red"}, state{"standby", "blue"}, state{"leader", "green"})).
		WithRow(row("Role changes and problems")).
		WithPanel(graph("Role changes", "none", query("{{cause}}",
			`round(sum by (cause) (increase(pgha_role_change_duration_seconds_count{AGENT, phase="total"}[RATE]))) > 0`)).
			DrawStyle(common.GraphDrawStyleBars).FillOpacity(80).NoValue("none in this period")).
		WithPanel(numbers("Mean duration of each phase", "s", query("{{phase}}",
			`sum by (phase) (increase(pgha_role_change_duration_seconds_sum{AGENT}[$__range]))`+
				` / (sum by (phase) (increase(pgha_role_change_duration_seconds_count{AGENT}[$__range])) > 0)`)).
			Span(8).Height(8).NoValue("no role change in this period")).
		WithPanel(graph("Problems", "none", query("{{code}} ({{severity}})", `max by (code, severity) (pgha_problem{AGENT})`)).
			NoValue("none in this period")).
		WithRow(row("Replication")).
		WithPanel(withLimits(graph("Lag in bytes", "bytes", query("{{name}}", `pgha_replication_lag_bytes{AGENT}`)), 100e6)).
		WithPanel(withLimits(graph("Lag in seconds", "s", query("{{name}}", `pgha_replication_lag_seconds{AGENT}`)), 60)).
		WithPanel(graph("WAL written", "Bps", query("{{name}}",
			`rate(patroni_xlog_location{AGENT}[RATE]) and min_over_time(patroni_xlog_location{AGENT}[RATE]) > 0`))).
		WithRow(row("Disk space")).
		WithPanel(withLimits(graph("Used", "percentunit", query("{{name}} {{volume}}", diskUsed)).Max(1), 0.70, 0.85)).
		WithPanel(graph("Free", "bytes", query("{{name}} {{volume}}", `pgha_disk_free_bytes{AGENT}`))).
		WithPanel(graph("WAL retained by slots", "bytes", query("{{slot}} on {{name}}", `pgha_slot_retained_wal_bytes{AGENT}`))).
		WithRow(row("Consensus store and leader lease")).
		WithPanel(graph("Request duration, 99th percentile", "s", query("{{name}} {{request}}",
			`histogram_quantile(0.99, sum by (name, request, le) (rate(pgha_dcs_request_duration_seconds_bucket{AGENT}[RATE])))`))).
		WithPanel(graph("Failed lease renewals", "ops", query("{{name}}", `rate(pgha_lease_renewals_total{AGENT, result="error"}[RATE])`))).
		WithPanel(graph("Time left on the lease", "s", query("{{name}}", `pgha_leader_remaining_seconds{AGENT} > 0`)))
}

func postgresDashboard() *dashboard.DashboardBuilder {
	total := func(metric string) string { return `sum(rate(` + metric + `{POSTGRES}[RATE]))` }
	perMember := func(metric string) string { return `sum by (name) (rate(` + metric + `{POSTGRES}[RATE]))` }
	hits, reads := perMember("pg_stat_database_blks_hit"), perMember("pg_stat_database_blks_read")
	return newDashboard("postgresql", "PostgreSQL", "6h").
		WithPanel(number("Servers up", "none", `sum(pg_up{POSTGRES})`)).
		WithPanel(number("Commits", "ops", total("pg_stat_database_xact_commit"))).
		WithPanel(number("Connections", "percentunit", `max(`+connections+`)`, 0.80, 0.85)).
		WithPanel(number("Longest lock wait", "s", `max(pg_lock_wait_longest_seconds{POSTGRES})`, 30)).
		WithPanel(number("Oldest transaction ID", "short", `max(pg_wraparound_age{POSTGRES})`, 1e9, 1.5e9)).
		WithPanel(number("Size", "bytes", `sum(max by (datname) (pg_database_size_bytes{POSTGRES}))`)).
		WithRow(row("Workload")).
		WithPanel(graph("Transactions", "ops",
			query("{{name}} commits", perMember("pg_stat_database_xact_commit")),
			query("{{name}} rollbacks", perMember("pg_stat_database_xact_rollback")))).
		WithPanel(graph("Rows written", "rowsps",
			query("inserted", total("pg_stat_database_tup_inserted")),
			query("updated", total("pg_stat_database_tup_updated")),
			query("deleted", total("pg_stat_database_tup_deleted")))).
		WithPanel(graph("Rows read", "rowsps", query("{{name}}", perMember("pg_stat_database_tup_returned")))).
		WithRow(row("Sessions and locks")).
		WithPanel(withLimits(graph("Connections in use", "percentunit", query("{{name}}", connections)).Max(1), 0.80, 0.85)).
		WithPanel(graph("Sessions by state", "none", query("{{state}}", `sum by (state) (pg_stat_activity_count{POSTGRES}) > 0`))).
		WithPanel(graph("Longest transaction", "s", query("{{name}}", `max by (name) (pg_stat_activity_max_tx_duration{POSTGRES})`))).
		WithPanel(graph("Sessions that wait for a lock", "none", query("{{name}}", `pg_lock_wait_sessions{POSTGRES}`))).
		WithPanel(graph("Deadlocks", "ops", query("{{name}}", perMember("pg_stat_database_deadlocks")))).
		WithPanel(graph("Queries canceled by replay", "ops", query("{{name}}", perMember("pg_stat_database_conflicts")))).
		WithRow(row("Memory and disk")).
		WithPanel(graph("Cache hit ratio", "percentunit", query("{{name}}", hits+` / (`+hits+` + `+reads+`)`)).Max(1)).
		WithPanel(graph("Temporary files", "Bps", query("{{name}}", perMember("pg_stat_database_temp_bytes")))).
		WithPanel(graph("Database size", "bytes", query("{{datname}}", `max by (datname) (pg_database_size_bytes{POSTGRES})`))).
		WithRow(row("Vacuum")).
		WithPanel(graph("Tables that need a vacuum", "none", query("{{datname}}", `max by (datname) (pg_vacuum_due_tables{POSTGRES})`))).
		WithPanel(withLimits(graph("Longest time since their last vacuum", "s",
			query("{{datname}}", `max by (datname) (pg_vacuum_due_oldest_seconds{POSTGRES})`)), day)).
		WithPanel(withLimits(graph("Age of the oldest transaction ID", "short",
			query("{{datname}}", `max by (datname) (pg_wraparound_age{POSTGRES})`)), 1e9, 1.5e9))
}

func backupDashboard() *dashboard.DashboardBuilder {
	age := func(kind string) string {
		return `time() - max(pgha_backup_last_success_timestamp_seconds{AGENT, kind="` + kind + `"} > 0)`
	}
	const window = `time() - max by (repo) (pgha_backup_window_start_timestamp_seconds{AGENT} > 0)`
	return newDashboard("backups", "Backups", "7d").
		WithPanel(number("Age of the last backup", "s", age("backup"), 36*hour).Span(6).NoValue("no backup")).
		WithPanel(number("Age of the last test restore", "s", age("verify"), 8*day).Span(6).NoValue("no test restore")).
		WithPanel(numbers("Oldest restorable time", "s", query("{{repo}}", window)).Span(6).NoValue("none")).
		WithPanel(number("WAL that waits for the archiver", "bytes", `max(pgha_archive_waiting_wal_bytes{AGENT})`).Span(6)).
		WithPanel(timeline("Result of the last run", query("{{kind}}",
			`max by (kind) (pgha_backup_last_success_timestamp_seconds{AGENT})`+
				` >= bool max by (kind) (pgha_backup_last_failure_timestamp_seconds{AGENT})`),
			state{"failed", "red"}, state{"succeeded", "green"})).
		WithRow(row("Backups, dumps and test restores")).
		WithPanel(graph("Time since the last success", "s",
			query("{{kind}}", `time() - max by (kind) (pgha_backup_last_success_timestamp_seconds{AGENT} > 0)`))).
		WithPanel(graph("Duration", "s", query("{{kind}}", `max by (kind) (pgha_backup_last_duration_seconds{AGENT})`))).
		WithPanel(graph("Age of the oldest restorable time", "s", query("{{repo}}", window))).
		WithRow(row("WAL archive")).
		WithPanel(graph("Waiting WAL", "bytes", query("{{name}}", `pgha_archive_waiting_wal_bytes{AGENT}`))).
		WithPanel(graph("Files per minute", "none",
			query("archived", `60 * sum(rate(pg_stat_archiver_archived_count{POSTGRES}[RATE]))`),
			query("failed", `60 * sum(rate(pg_stat_archiver_failed_count{POSTGRES}[RATE]))`))).
		WithPanel(graph("Segments dropped without archiving", "none",
			query("{{name}}", `increase(pgha_archive_dropped_segments_total{AGENT}[RATE])`)))
}

// The PgBouncer panels use only the counts of SHOW LISTS. The other collectors of Debian's exporter fail with current
// versions of PgBouncer, so queries on them could not be tested.
func proxyDashboard() *dashboard.DashboardBuilder {
	const backends = `HAPROXY, proxy=~"primary|replicas"`
	perPort := func(metric string) string { return `sum by (proxy) (rate(` + metric + `{` + backends + `}[RATE]))` }
	return newDashboard("proxy", "Proxy and pooler", "6h").
		WithPanel(number("Proxies up", "none", `sum(up{HAPROXY})`).Span(6)).
		WithPanel(number("Servers for writes", "none", `min(haproxy_backend_active_servers{HAPROXY, proxy="primary"})`).Span(6)).
		WithPanel(number("Servers for reads", "none", `min(haproxy_backend_active_servers{HAPROXY, proxy="replicas"})`).Span(6)).
		WithPanel(number("Connection limit in use", "percentunit",
			`max(haproxy_process_current_connections{HAPROXY} / haproxy_process_max_connections{HAPROXY})`, 0.80, 0.95).Span(6)).
		WithPanel(timeline("Routing", query("{{proxy}}: {{server}}",
			`min by (proxy, server) (haproxy_server_status{`+backends+`, server!="wait", state="UP"}`+
				` unless ignoring (state) haproxy_server_status{`+backends+`, state="MAINT"} == 1)`),
			state{"not used", "transparent"}, state{"receives clients", "green"})).
		WithRow(row("HAProxy")).
		WithPanel(graph("Sessions", "none", query("{{proxy}}", `sum by (proxy) (haproxy_backend_current_sessions{`+backends+`})`))).
		WithPanel(graph("Connections", "ops",
			query("{{proxy}} new", perPort("haproxy_backend_sessions_total")),
			query("{{proxy}} failed", perPort("haproxy_backend_connection_errors_total")))).
		WithPanel(graph("Traffic", "Bps",
			query("{{proxy}} from clients", perPort("haproxy_backend_bytes_in_total")),
			query("{{proxy}} to clients", perPort("haproxy_backend_bytes_out_total")))).
		WithRow(row("PgBouncer, if you run it")).
		WithPanel(graph("Client connections", "none",
			query("connected", `sum(pgbouncer_used_clients{PGBOUNCER})`),
			query("logging in", `sum(pgbouncer_login_clients{PGBOUNCER})`))).
		WithPanel(graph("Server connections", "none", query("{{instance}}", `pgbouncer_used_servers{PGBOUNCER}`))).
		WithPanel(graph("Pools", "none", query("{{instance}}", `pgbouncer_pools{PGBOUNCER}`)))
}

// podDashboard shows the kubelets' container metrics for the pods that a job of the cluster scrapes. It avoids
// container_spec_*, which kube-prometheus-stack drops, and does not need kube-state-metrics.
func podDashboard() *dashboard.DashboardBuilder {
	const (
		inCluster  = ` and on (namespace, pod) up{job=~"pgha.*", scope="$scope", pod!=""}`
		containers = `{container!~"|POD"}`
		legend     = "{{pod}} {{container}}"
	)
	perContainer := func(expr string) string { return `sum by (pod, container) (` + expr + inCluster + `)` }
	rate := func(metric string) string { return perContainer(`rate(` + metric + containers + `[RATE])`) }
	network := func(metric string) string { return `sum by (pod) (rate(` + metric + `[RATE])` + inCluster + `)` }
	return newDashboard("pods", "Kubernetes pods", "6h").
		WithRow(row("CPU")).
		WithPanel(graph("Cores in use", "none", query(legend, rate("container_cpu_usage_seconds_total"))).Span(12)).
		WithPanel(graph("Periods throttled by the CPU limit", "percentunit", query(legend,
			rate("container_cpu_cfs_throttled_periods_total")+` / `+rate("container_cpu_cfs_periods_total"))).
			Span(12).NoValue("no CPU limit")).
		WithRow(row("Memory")).
		WithPanel(graph("Working set", "bytes", query(legend, perContainer("container_memory_working_set_bytes"+containers)))).
		WithPanel(graph("Page cache", "bytes", query(legend, perContainer("container_memory_cache"+containers)))).
		WithPanel(graph("Out-of-memory kills", "none", query(legend,
			`round(`+perContainer(`increase(container_oom_events_total`+containers+`[RATE])`)+`)`))).
		WithRow(row("Network")).
		WithPanel(graph("Received", "Bps", query("{{pod}}", network("container_network_receive_bytes_total"))).Span(12)).
		WithPanel(graph("Sent", "Bps", query("{{pod}}", network("container_network_transmit_bytes_total"))).Span(12))
}

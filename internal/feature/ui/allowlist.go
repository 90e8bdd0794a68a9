package ui

import (
	"maps"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/config"
)

// The UI changes only the parameters in this file, and the cluster settings that package config marks as editable. None
// of them names a command, a library, a file or a host, or affects authentication. A stolen session therefore cannot
// run code on a member, and a parameter that a later version of PostgreSQL or an extension adds is refused until it is
// listed here.

const parametersPrefix = "postgresql.parameters."

// restartParameters are the editable parameters that take effect when PostgreSQL restarts.
const restartParameters = `
autovacuum_freeze_max_age autovacuum_max_workers autovacuum_multixact_freeze_max_age huge_pages max_connections
max_files_per_process max_locks_per_transaction max_logical_replication_workers max_pred_locks_per_transaction
max_prepared_transactions max_replication_slots max_wal_senders max_worker_processes shared_buffers
superuser_reserved_connections track_activity_query_size track_commit_timestamp wal_buffers wal_level wal_log_hints`

// reloadParameters are the editable parameters that take effect without a restart.
const reloadParameters = `
archive_timeout autovacuum autovacuum_analyze_scale_factor autovacuum_analyze_threshold autovacuum_naptime
autovacuum_vacuum_cost_delay autovacuum_vacuum_cost_limit autovacuum_vacuum_insert_scale_factor
autovacuum_vacuum_insert_threshold autovacuum_vacuum_scale_factor autovacuum_vacuum_threshold autovacuum_work_mem
bgwriter_delay bgwriter_lru_maxpages bgwriter_lru_multiplier checkpoint_completion_target checkpoint_timeout
checkpoint_warning cpu_index_tuple_cost cpu_operator_cost cpu_tuple_cost deadlock_timeout default_statistics_target
default_toast_compression effective_cache_size effective_io_concurrency from_collapse_limit hash_mem_multiplier
hot_standby_feedback idle_in_transaction_session_timeout idle_session_timeout jit join_collapse_limit lock_timeout
log_autovacuum_min_duration log_checkpoints log_connections log_disconnections log_lock_waits
log_min_duration_statement log_min_messages log_recovery_conflict_waits log_statement log_temp_files
logical_decoding_work_mem maintenance_io_concurrency maintenance_work_mem max_parallel_maintenance_workers
max_parallel_workers max_parallel_workers_per_gather max_slot_wal_keep_size max_standby_archive_delay
max_standby_streaming_delay max_wal_size min_wal_size random_page_cost seq_page_cost statement_timeout
tcp_keepalives_count tcp_keepalives_idle tcp_keepalives_interval tcp_user_timeout temp_buffers temp_file_limit
track_functions track_io_timing track_wal_io_timing vacuum_cost_delay vacuum_cost_limit wal_compression wal_keep_size
wal_receiver_timeout wal_sender_timeout wal_writer_delay work_mem`

// editableSettings returns the full names of all settings that the UI may change.
func editableSettings() []string {
	names := slices.Sorted(maps.Keys(config.Dynamic{}.Editable()))
	for name := range strings.FieldsSeq(restartParameters + reloadParameters) {
		names = append(names, parametersPrefix+name)
	}
	return names
}

func needsRestart(name string) bool {
	parameter, ok := strings.CutPrefix(name, parametersPrefix)
	return ok && slices.Contains(strings.Fields(restartParameters), parameter)
}

package profile

// The defaults that other values are calculated from, or that a flag or a chart value replaces.
const (
	SynchronousMode = "quorum"
	MaxConnections  = 300
	WALLevel        = "logical"
)

// Settings returns the cluster settings of a new cluster in every deployment, in the form of /config. The caller may
// modify the result.
//
// The chart also applies a change to existing clusters when they are upgraded. Hosts and containers do not.
func Settings() map[string]any {
	return map[string]any{
		"ttl":                     30,
		"loop_wait":               3,
		"retry_timeout":           3,
		"maximum_lag_on_failover": 1 << 20,
		"failsafe_mode":           true,
		"synchronous_mode":        SynchronousMode,
		"postgresql": map[string]any{
			"use_pg_rewind": true,
			"use_slots":     true,
		},
		"pgha": map[string]any{
			"keep_slots": true,
		},
	}
}

// Tuning returns the further settings of a new cluster whose members have their memory to themselves, which is the
// case on hosts and in pods. An adopted server keeps its sizes, and a plain container usually shares its machine.
func Tuning() map[string]any {
	return map[string]any{
		"postgresql": map[string]any{
			"parameters": map[string]any{
				"max_connections": MaxConnections,
				"wal_level":       WALLevel,
			},
		},
		"pgha": map[string]any{
			"tune": true,
		},
	}
}

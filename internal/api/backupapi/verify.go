package backupapi

// VerifyKind is the kind of the operation that verifies a backup by restoring it.
const VerifyKind = "verify"

// VerifyResult is the result of that operation. Its JSON form is documented output of pghactl.
type VerifyResult struct {
	Backup         string  `json:"backup"`
	Repo           string  `json:"repo"`
	RestoredBytes  int64   `json:"restored_bytes"`
	WALBytes       int64   `json:"wal_bytes"`
	RestoreSeconds float64 `json:"restore_seconds"`
	ReplaySeconds  float64 `json:"replay_seconds"`
	// Probed is true if a probe is configured. It then returned true.
	Probed bool `json:"probed"`
}

package server

import "github.com/pgha/pgha/internal/base/pgstate"

// RestoreTarget provides the recovery target of a member whose data directory belongs to a point-in-time recovery.
type RestoreTarget interface {
	// RecoveryTarget returns the settings that the server needs as a standby and the timeline that they select. The
	// settings are nil if there is no restore. It performs no I/O.
	RecoveryTarget() (settings map[string]string, timeline pgstate.Timeline)
}

// restoreTarget wraps a RestoreTarget that may be nil.
type restoreTarget struct{ source RestoreTarget }

func (t restoreTarget) get() (map[string]string, pgstate.Timeline) {
	if t.source == nil {
		return nil, 0
	}
	return t.source.RecoveryTarget()
}

func (t restoreTarget) active() bool {
	settings, _ := t.get()
	return settings != nil
}

// restoring reports whether the data directory belongs to a point-in-time recovery.
func (f *Facts) restoring() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.Local.Restore.ID != 0
}

package api

import (
	"cmp"
	"slices"
	"time"
)

// Usage describes a member's disk space, retained WAL and replication lag. It is part of GET /pgha/status.
type Usage struct {
	SampledAt time.Time `json:"sampled_at"`
	// Volumes has "data", followed by "wal" if pg_wal is on another file system.
	Volumes []Volume `json:"volumes"`
	// Slots is empty while the server does not respond.
	Slots []SlotUsage `json:"slots"`
	// ArchiveWaitingBytes is the size of the WAL segments that wait for archive_command.
	ArchiveWaitingBytes int64 `json:"archive_waiting_bytes"`
	// Lag is nil unless the server is a responding standby.
	Lag *Lag `json:"lag,omitempty"`
}

// Fullest returns the volume with the highest UsedRatio, or false if there is none. u may be nil.
func (u *Usage) Fullest() (Volume, bool) {
	if u == nil || len(u.Volumes) == 0 {
		return Volume{}, false
	}
	return slices.MaxFunc(u.Volumes, func(a, b Volume) int { return cmp.Compare(a.UsedRatio(), b.UsedRatio()) }), true
}

// Volume is a file system that PostgreSQL writes to.
type Volume struct {
	Name      string `json:"name"`
	SizeBytes int64  `json:"size_bytes"`
	FreeBytes int64  `json:"free_bytes"` // available to unprivileged users
}

// UsedRatio returns the part of the volume that is not available, from 0 to 1.
func (v Volume) UsedRatio() float64 {
	if v.SizeBytes <= 0 {
		return 0
	}
	return 1 - float64(v.FreeBytes)/float64(v.SizeBytes)
}

// SlotUsage is the WAL that a replication slot retains on the local server.
type SlotUsage struct {
	Name          string `json:"name"`
	Logical       bool   `json:"logical"`
	Active        bool   `json:"active"`
	Lost          bool   `json:"lost"` // PostgreSQL has removed WAL that the slot needs
	RetainedBytes int64  `json:"retained_bytes"`
}

// Lag describes the leader's WAL that a standby has not replayed.
type Lag struct {
	Bytes int64 `json:"bytes"`
	// Seconds is the time since the agent first observed the oldest of that WAL. It is zero on an idle cluster.
	Seconds float64 `json:"seconds"`
}

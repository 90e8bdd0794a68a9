package wal

import "github.com/pgha/pgha/internal/election"

// The resource manager and the record type of an ACCESS EXCLUSIVE lock (standbydefs.h).
const (
	rmgrStandby = 8
	standbyLock = 0x00
)

// FirstTrailingLock returns the start of the first record that takes an ACCESS EXCLUSIVE lock between the last commit
// and the record at next, or zero if there is none. It does not search below floor or in removed segments.
func (r *Reader) FirstTrailingLock(next, floor election.LSN) (lock election.LSN) {
	rec, err := r.Record(next)
	for err == nil && rec.Prev >= floor {
		if rec, err = r.Record(rec.Prev); err != nil || rec.isCommit() {
			break
		}
		if rec.Rmgr == rmgrStandby && rec.Info&0xF0 == standbyLock {
			lock = rec.Start
		}
	}
	return lock
}

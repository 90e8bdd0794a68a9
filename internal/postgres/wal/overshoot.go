package wal

import (
	"strings"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// Resource managers and record types (rmgrlist.h, standbydefs.h, heapam_xlog.h).
const (
	rmgrDatabase = 4
	rmgrStandby  = 8
	rmgrHeap     = 10

	standbyLock = 0x00
	heapOpMask  = 0x70
	heapInPlace = 0x70
)

// Overshoot describes what a server has replayed after its last commit.
//
// For a target time, PostgreSQL stops just before the first later commit. Most records of that transaction have no
// effect without the commit. But DROP TABLE has already taken a lock that a paused standby never releases, and DROP
// DATABASE has already marked the database as invalid and removed its files.
type Overshoot struct {
	// First is the start of the first record that has an effect without a commit, or zero if there is none.
	First pgstate.LSN
	// Previous is the start of the record before First.
	Previous pgstate.LSN
	// Permanent is true if such an effect remains after a promotion.
	Permanent bool
	// Files is true if directories were created or removed, which pg_control does not reflect.
	Files bool
}

// Overshoot examines the records between the last commit and the record at next. It does not search below floor or in
// removed segments.
func (r *Reader) Overshoot(next, floor pgstate.LSN) (o Overshoot) {
	rec, err := r.Record(next)
	for err == nil && rec.Prev >= floor {
		rec, err = r.Record(rec.Prev)
		if err != nil || rec.isCommit() {
			break
		}
		lock := rec.Rmgr == rmgrStandby && rec.Info&0xF0 == standbyLock
		inPlace := rec.Rmgr == rmgrHeap && rec.Info&heapOpMask == heapInPlace
		files := rec.Rmgr == rmgrDatabase || rec.Rmgr == rmgrTablespace
		if lock || inPlace || files {
			o = Overshoot{rec.Start, rec.Prev, o.Permanent || !lock, o.Files || files}
		}
	}
	return o
}

const (
	rmgrTablespace   = 5
	tablespaceCreate = 0x00

	// maxTablespaceRecord is above the size of a record with a path of MAXPGPATH bytes.
	maxTablespaceRecord = 2048
)

// tablespaceLocation returns the path in the body of a record that creates a tablespace, or "" if it is malformed. The
// main data has the tablespace's OID and the path.
func tablespaceLocation(body []byte) string {
	const oidSize = 4
	data := mainData(body)
	path, _, _ := strings.Cut(string(data[min(oidSize, len(data)):]), "\x00")
	return path
}

package sim

import (
	"cmp"
	"slices"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// record is a WAL record. Its id is unique within a run, so two nodes share a history exactly if they have the same
// records.
type record struct {
	tl  pgstate.Timeline
	end pgstate.LSN
	id  uint64
}

// disk is a data directory.
type disk struct {
	kind      election.DataState
	fresh     bool // an unfinished directory that was created for a bootstrap
	made      bool // the bootstrap is complete except for removing the marker
	wal       []record
	tl        pgstate.Timeline
	hist      pgstate.History
	signal    bool // standby.signal
	ctl       wal.ControlData
	shut      pgstate.LSN // end of the last shutdown checkpoint record
	data      string      // the data ID
	confirmed pgstate.LSN // the highest position that this directory has confirmed
}

func (d *disk) end() pgstate.LSN {
	if len(d.wal) == 0 {
		return 0
	}
	return d.wal[len(d.wal)-1].end
}

// on reports whether the WAL history includes a timeline.
func (d *disk) on(tl pgstate.Timeline) bool {
	return d.tl == tl || slices.ContainsFunc(d.hist, func(h pgstate.HistoryEntry) bool { return h.Timeline == tl })
}

// at returns the record that ends at lsn.
func (d *disk) at(lsn pgstate.LSN) (record, bool) {
	i, ok := slices.BinarySearchFunc(d.wal, lsn, func(r record, l pgstate.LSN) int { return cmp.Compare(r.end, l) })
	if !ok {
		return record{}, false
	}
	return d.wal[i], true
}

// holds reports whether the WAL contains a record.
func (d *disk) holds(r record) bool {
	got, ok := d.at(r.end)
	return ok && got.id == r.id
}

// prefixOf reports whether the WAL of d is a prefix of the WAL of o.
func (d *disk) prefixOf(o *disk) bool {
	if len(d.wal) > len(o.wal) {
		return false
	}
	// IDs are unique and WAL is append-only, so it suffices to compare the last record.
	n := len(d.wal)
	return n == 0 || d.wal[n-1] == o.wal[n-1]
}

// copyOf returns a base backup of a data directory.
func copyOf(src *disk) disk {
	c := *src
	c.kind = election.DataCluster
	c.wal = slices.Clip(c.wal)
	c.hist = slices.Clone(c.hist)
	c.signal = true
	c.ctl.State = wal.InArchiveRecovery
	c.ctl.MinRecoveryEndTimeline, c.ctl.MinRecoveryEnd = src.tl, src.end()
	c.confirmed, c.made, c.fresh = 0, false, false
	return c
}

// preserve moves the data directory away. The two newest preserved directories are kept.
func (n *node) preserve() {
	if n.disk.kind != election.DataEmpty {
		n.preserved = append(n.preserved, n.disk)
		if len(n.preserved) > 2 {
			n.preserved = n.preserved[len(n.preserved)-2:]
		}
	}
	n.disk = disk{kind: election.DataEmpty}
}

// append writes a record. Clones may share the array, but never read beyond their own length.
func (d *disk) append(r record) {
	d.wal = append(d.wal, r)
}

// removed reports whether the upstream has removed WAL that the standby needs.
func (w *World) removed(standby, upstream *disk) bool {
	return w.cfg.KeepWAL > 0 && standby.end()+w.cfg.KeepWAL < upstream.end()
}

// streamable is PostgreSQL's check of a streaming request: the standby's timeline must be in the upstream's history,
// and its position must not be beyond the switch point. PostgreSQL compares only numbers and does not verify that the
// WAL is identical.
func streamable(standby, upstream *disk) bool {
	if standby.ctl.SystemID != upstream.ctl.SystemID {
		return false
	}
	if standby.tl == upstream.tl {
		return standby.end() <= upstream.end()
	}
	for _, h := range upstream.hist {
		if h.Timeline == standby.tl {
			return standby.end() <= h.Switch
		}
	}
	return false
}

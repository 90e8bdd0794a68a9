package sim

import (
	"cmp"
	"slices"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// record is one entry of the write-ahead log. Its id is unique in the world, so two logs are on one
// history exactly if their records are the same ones.
type record struct {
	tl  election.Timeline
	end election.LSN
	id  uint64
}

// disk is a data directory.
type disk struct {
	kind   election.DataState
	fresh  bool // it is unfinished, and was to be a new cluster
	made   bool // a bootstrap has finished it, and only the mark of an unfinished directory is left to go
	wal    []record
	tl     election.Timeline
	hist   election.History
	signal bool // standby.signal
	ctl    wal.ControlData
	shut   election.LSN // the end of the last shutdown checkpoint's record
	data   string       // names this copy
	told   election.LSN // the furthest position that a reply of this copy has named
}

func (d *disk) end() election.LSN {
	if len(d.wal) == 0 {
		return 0
	}
	return d.wal[len(d.wal)-1].end
}

// on says that the log goes through a timeline.
func (d *disk) on(tl election.Timeline) bool {
	return d.tl == tl || slices.ContainsFunc(d.hist, func(h election.HistoryEntry) bool { return h.Timeline == tl })
}

// at finds the record that ends at a position.
func (d *disk) at(lsn election.LSN) (record, bool) {
	i, ok := slices.BinarySearchFunc(d.wal, lsn, func(r record, l election.LSN) int { return cmp.Compare(r.end, l) })
	if !ok {
		return record{}, false
	}
	return d.wal[i], true
}

// holds says whether a log contains a record.
func (d *disk) holds(r record) bool {
	got, ok := d.at(r.end)
	return ok && got.id == r.id
}

// prefixOf says whether the whole log is the beginning of another one.
func (d *disk) prefixOf(o *disk) bool {
	if len(d.wal) > len(o.wal) {
		return false
	}
	// Ids are unique and logs only ever grow by appending to a common beginning, so equal last records mean equal logs.
	n := len(d.wal)
	return n == 0 || d.wal[n-1] == o.wal[n-1]
}

// copyOf is a data directory copied from a running server.
func copyOf(src *disk) disk {
	c := *src
	c.kind = election.DataCluster
	c.wal = slices.Clip(c.wal)
	c.hist = slices.Clone(c.hist)
	c.signal = true
	c.ctl.State = wal.InArchiveRecovery
	c.ctl.MinRecoveryEndTimeline, c.ctl.MinRecoveryEnd = src.tl, src.end()
	c.told, c.made, c.fresh = 0, false, false
	return c
}

// retire keeps the directory under another name; the newest two are kept.
func (n *node) retire() {
	if n.disk.kind != election.DataEmpty {
		n.retired = append(n.retired, n.disk)
		if len(n.retired) > 2 {
			n.retired = n.retired[len(n.retired)-2:]
		}
	}
	n.disk = disk{kind: election.DataEmpty}
}

// append writes a record. The slice may be shared with copies, which never see what comes after their own length.
func (d *disk) append(r record) {
	d.wal = append(d.wal, r)
}

// removed says that the upstream does not have what the standby needs next any more.
func (w *World) removed(standby, upstream *disk) bool {
	return w.cfg.KeepWAL > 0 && standby.end()+w.cfg.KeepWAL < upstream.end()
}

// streamable is PostgreSQL's own test when a standby asks to stream: its timeline is one of the upstream's, and its position not beyond
// where the upstream left it. PostgreSQL compares numbers; that the logs are the same is for others to know.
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

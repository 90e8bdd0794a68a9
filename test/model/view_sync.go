package model

import (
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// election converts the setting to an pgstate.SyncSetting.
func (g setting) election() pgstate.SyncSetting {
	if g.wait == 0 {
		return pgstate.SyncSetting{}
	}
	return pgstate.SyncSetting{Any: g.anyOf != 0, Wait: int(g.wait), Names: namesOf(g.mask)}
}

func packSetting(g pgstate.SyncSetting) setting {
	return setting{anyOf: flag(g.Any), wait: uint8(g.Wait), mask: maskOf(g.Names)}
}

// viewSync adds the state of the synchronous modes.
func (w *world) viewSync(k *viewKey, l *election.Local) {
	l.Sync = pgstate.LocalSync{
		Known: true, Setting: k.now.election(), Applied: k.isApplied != 0,
		Barrier: lsnOf(k.barrier),
	}
	if k.changing.phase != 0 && w.cfg.Bug != BugSettingsOverlap {
		// While a change is pending the setting is unknown, because the new one may take effect at any time.
		l.Sync.Known, l.Sync.Applied = k.changing.phase == 2 || k.changing.next == k.now, false
	}
	for j, data := range k.dataIDs {
		if data != 0 {
			l.Sync.DataIDs = append(l.Sync.DataIDs, pgstate.Voter{Name: nameOf(j), Data: dataID(j, data)})
		}
	}
	f := k.frz
	if f.recorded == 0 {
		return
	}
	l.Freeze = election.Freeze{
		Recorded: true, Epoch: uint64(f.epoch), LeaderRevision: int64(f.rev), Proven: f.proven != 0,
		RestoreOff: f.restoreOff != 0, VoteSent: k.voteSent != 0, Since: worldNow - 100*time.Millisecond,
	}
	if f.old != 0 {
		l.Freeze.Since = worldNow - 5*time.Second
	}
	if f.proven != 0 {
		l.Freeze.Timeline, l.Freeze.LSN = pgstate.Timeline(k.tip), lsnOf(k.whole)
	}
}

// viewLeaderHeartbeat records whether the leader has responded recently.
func (w *world) viewLeaderHeartbeat(k *viewKey, v *election.View) {
	if !w.sync() {
		return
	}
	rev := v.Store.Cluster.LeaderEpoch.ModRevision
	v.LeaderHeartbeat = election.LeaderHeartbeat{Revision: rev, LastResponseAt: worldNow - 50*time.Millisecond}
	if k.lost != 0 && int64(k.lost) == rev {
		v.LeaderHeartbeat.LastResponseAt, v.LeaderHeartbeat.Missed = worldNow-10*time.Second, 10
	}
}

package agent

import (
	"bytes"
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

// What the agent keeps in its state directory.
const (
	upstreamFile = "upstream.json"
	membersFile  = "members.json"
	storeFile    = "store.json" // the id of the etcd that was used last
	dynamicFile  = "dynamic.json"
	epochFile    = "reign.json"
	// patroniDynamicFile is Patroni's, in the data directory (row C-011).
	patroniDynamicFile = "patroni.dynamic.json"
	// slotUsersFile has the members that have replication slots.
	slotUsersFile = "slot_users.json"
	// slotsMadeFile has the slots here that were made because the configuration asked for them.
	slotsMadeFile = "permanent_slots.json"
)

// loadState reads one of those files; anything unreadable is "not known".
func loadState[T any](stateDir, name string) (known T) {
	b, err := os.ReadFile(filepath.Join(stateDir, name))
	if err != nil || json.Unmarshal(b, &known) != nil {
		var nothing T
		return nothing
	}
	return known
}

// KnownStore is the id of the etcd cluster that an agent with this state directory used last; zero: not known.
func KnownStore(stateDir string) uint64 { return loadState[uint64](stateDir, storeFile) }

// stateKeeper writes a file of the state directory durably (internal/postgres).
type stateKeeper interface {
	SaveState(name string, content []byte) error
}

// saveState writes what loadState reads.
func saveState(pg stateKeeper, name string, known any) error {
	b, err := json.Marshal(known)
	if err != nil {
		return err
	}
	return pg.SaveState(name, b)
}

// keptDynamic is the dynamic configuration that counted last, here or for the Patroni before; empty: not known. Without it
// a document that cannot be read would switch synchronous replication off at the next restart of the agent.
func keptDynamic(o postgres.Options) json.RawMessage {
	if raw := loadState[json.RawMessage](o.StateDir, dynamicFile); len(raw) > 0 {
		return raw
	}
	if KnownStore(o.StateDir) != 0 {
		return nil // Patroni's file is from before the first agent, and somebody has removed ours
	}
	return loadState[json.RawMessage](o.DataDir, patroniDynamicFile)
}

// kept is what the state directory has for the next life.
type kept struct {
	config  json.RawMessage
	store   uint64 // the id of the etcd
	epoch   election.LeaderEpoch
	members []string // see election.Local.Members
}

// keptLeaderEpoch is the newest leader epoch that an agent with this state directory saw, and under which keys.
type keptLeaderEpoch struct {
	Path        string               `json:"path"`
	LeaderEpoch election.LeaderEpoch `json:"leader_epoch"`
}

func epochPath(c *config.Config) string { return c.Namespace + "/" + c.Scope }

// recallLeaderEpoch has the first look at the store compared with what the life before saw.
func (f *facts) recallLeaderEpoch(stateDir string, c *config.Config) {
	if kept := loadState[keptLeaderEpoch](stateDir, epochFile); kept.Path == epochPath(c) {
		f.kept.epoch, f.Known.Cluster.LeaderEpoch, f.Known.Revision = kept.LeaderEpoch, kept.LeaderEpoch, kept.LeaderEpoch.ModRevision
	}
}

// unsaved writes what changed of that which the next life of the agent must know: the configuration that counts; which etcd this is, for another
// one must not be taken for it; the newest leader epoch; and which others have data while somebody leads, for if the store is lost one day, one of them
// may have led after this member.
func (a *Agent) unsaved(v *election.View) work {
	type file struct {
		name  string
		known any
		saved func(*facts)
	}
	var files []file
	c := &v.Store.Cluster
	leaderEpoch, current := election.LeaderEpochToKeep(v)
	a.facts.with(func(f *facts) {
		if raw := f.rawConfig; !bytes.Equal(raw, f.kept.config) {
			files = append(files, file{dynamicFile, raw, func(f *facts) { f.kept.config = raw }})
		}
		if c.ClusterID != 0 && c.ClusterID != f.kept.store {
			files = append(files, file{storeFile, c.ClusterID, func(f *facts) { f.kept.store = c.ClusterID }})
		}
		if current && leaderEpoch != f.kept.epoch {
			files = append(files, file{epochFile, keptLeaderEpoch{epochPath(f.cfg), leaderEpoch}, func(f *facts) { f.kept.epoch = leaderEpoch }})
		}
	})
	if c.Leader.Present && v.Local.SystemID != "" && c.Initialize.SystemID == v.Local.SystemID {
		if names := election.HoldersOfData(*c, v.Self.Name); v.Local.Members == nil || !slices.Equal(names, v.Local.Members) {
			files = append(files, file{membersFile, names, func(f *facts) { f.kept.members, f.Local.Members = names, names }})
		}
	}
	if len(files) == 0 {
		return nil
	}
	return func(context.Context) error {
		for _, f := range files {
			if err := saveState(a.pg, f.name, f.known); err != nil {
				return err
			}
			if f.name == dynamicFile { // else a backup that is restored years later brings the settings of this day
				_ = os.Remove(filepath.Join(a.pg.Options().DataDir, patroniDynamicFile))
			}
			a.facts.with(f.saved)
		}
		return nil
	}
}

// loadFreeze takes up a freeze that an earlier life of the agent began, before anything may write the
// server's configuration (docs/safety.md, hole 2). Whether it voted is not known, so it counts as having.
func (f *facts) loadFreeze(pg *postgres.Server, log *zap.Logger) {
	rec, err := pg.FreezeRecord()
	if _, serr := os.Stat(filepath.Join(pg.Options().StateDir, "data_id.json")); serr == nil {
		// The state directory is that of the life before, so a record of a freeze would be here.
		f.NoVote = true
	}
	switch {
	case err != nil:
		log.Error("freeze record cannot be read, the server stays frozen", zap.Error(err))
		f.Freeze = election.Freeze{Recorded: true, VoteSent: true, RestoreOff: true, Since: f.now()}
	case rec != nil:
		log.Warn("this member froze its server and may have voted", zap.String("against", rec.Leader),
			zap.Int64("leader_revision", rec.LeaderRevision), zap.Uint64("epoch", rec.Epoch))
		since := rec.Since
		if since == 0 {
			since = f.now()
		}
		f.Freeze = election.FoundFrozen(rec.Epoch, rec.LeaderRevision, since, rec.Fruitless)
	}
}

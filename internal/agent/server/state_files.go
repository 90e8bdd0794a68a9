package server

import (
	"bytes"
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/datadir"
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

// StateKeeper writes a file of the state directory durably (internal/postgres).
type StateKeeper interface {
	SaveState(name string, content []byte) error
}

// saveState writes what loadState reads.
func saveState(pg StateKeeper, name string, known any) error {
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
func (f *Facts) recallLeaderEpoch(stateDir string, c *config.Config) {
	if kept := loadState[keptLeaderEpoch](stateDir, epochFile); kept.Path == epochPath(c) {
		f.kept.epoch, f.Known.Cluster.LeaderEpoch, f.Known.Revision = kept.LeaderEpoch, kept.LeaderEpoch, kept.LeaderEpoch.ModRevision
	}
}

// unsavedState writes what changed of that which the next life of the agent must know: the configuration that counts; which etcd this is, for another
// one must not be taken for it; the newest leader epoch; and which others have data while somebody leads, for if the store is lost one day, one of them
// may have led after this member.
func (s *Server) unsavedState(v *election.View) task.Work {
	type file struct {
		name  string
		known any
		saved func(*Facts)
	}
	var files []file
	c := &v.Store.Cluster
	leaderEpoch, current := election.LeaderEpochToKeep(v)
	s.facts.With(func(f *Facts) {
		if raw := f.RawConfig; !bytes.Equal(raw, f.kept.config) {
			files = append(files, file{dynamicFile, raw, func(f *Facts) { f.kept.config = raw }})
		}
		if c.ClusterID != 0 && c.ClusterID != f.kept.store {
			files = append(files, file{storeFile, c.ClusterID, func(f *Facts) { f.kept.store = c.ClusterID }})
		}
		if current && leaderEpoch != f.kept.epoch {
			files = append(files, file{epochFile, keptLeaderEpoch{epochPath(f.Config), leaderEpoch}, func(f *Facts) { f.kept.epoch = leaderEpoch }})
		}
	})
	if c.Leader.Present && v.Local.SystemID != "" && c.Initialize.SystemID == v.Local.SystemID {
		if names := election.HoldersOfData(*c, v.Self.Name); v.Local.Members == nil || !slices.Equal(names, v.Local.Members) {
			files = append(files, file{membersFile, names, func(f *Facts) { f.kept.members, f.Local.Members = names, names }})
		}
	}
	if len(files) == 0 {
		return nil
	}
	return func(context.Context) error {
		for _, f := range files {
			if err := saveState(s.pg, f.name, f.known); err != nil {
				return err
			}
			if f.name == dynamicFile { // else a backup that is restored years later brings the settings of this day
				_ = os.Remove(filepath.Join(s.pg.Options().DataDir, patroniDynamicFile))
			}
			s.facts.With(f.saved)
		}
		return nil
	}
}

// loadFreeze takes up a freeze that an earlier life of the agent began, before anything may write the
// server's configuration (docs/safety.md, hole 2). Whether it voted is not known, so it counts as having.
func (f *Facts) loadFreeze(pg *postgres.Server, log *zap.Logger) {
	rec, err := pg.FreezeRecord()
	if _, serr := os.Stat(filepath.Join(pg.Options().StateDir, "data_id.json")); serr == nil {
		// The state directory is that of the life before, so a record of a freeze would be here.
		f.NoVote = true
	}
	switch {
	case err != nil:
		log.Error("freeze record cannot be read, the server stays frozen", zap.Error(err))
		f.Freeze = election.Freeze{Recorded: true, VoteSent: true, RestoreOff: true, Since: f.Clock()}
	case rec != nil:
		log.Warn("this member froze its server and may have voted", zap.String("against", rec.Leader),
			zap.Int64("leader_revision", rec.LeaderRevision), zap.Uint64("epoch", rec.Epoch))
		since := rec.Since
		if since == 0 {
			since = f.Clock()
		}
		f.Freeze = election.FoundFrozen(rec.Epoch, rec.LeaderRevision, since, rec.Fruitless)
	}
}

// Restore applies c and loads what the previous agent process saved in the state directory. Call it before Run.
func (s *Server) Restore(c *config.Config) {
	f, stateDir := s.facts, s.pg.Options().StateDir
	if held, err := s.pg.Data.State(); err == nil && held == datadir.Cluster { // else it was another cluster's
		f.RawConfig = keptDynamic(s.pg.Options())
		f.kept.config = loadState[json.RawMessage](stateDir, dynamicFile) // a Patroni's is yet to be kept as ours
		if len(loadState[json.RawMessage](s.pg.Options().DataDir, patroniDynamicFile)) > 0 {
			f.kept.config = nil // and to be removed then
		}
	}
	f.SetConfig(c, firstDynamic(c, f.RawConfig))
	f.Upstream = loadState[member.Upstream](stateDir, upstreamFile)
	f.recallSlotUsers(stateDir, c.Name)
	f.slots.made = loadState[[]string](stateDir, slotsMadeFile)
	s.ownLog.kept.Store(s.pg.KeepsLog())
	f.kept.store = KnownStore(stateDir)
	f.recallLeaderEpoch(stateDir, c)
	if len(f.RawConfig) > 0 || f.Dynamic.StandbyCluster == nil {
		// Whoever makes a standby cluster of this data removes the configuration that is kept here: nobody of the former cluster is waited for.
		f.kept.members = loadState[[]string](stateDir, membersFile)
	}
	// The agent before may have died between writing the files and having the server read them.
	f.Unread = true
	f.loadFreeze(s.pg, s.Log)
}

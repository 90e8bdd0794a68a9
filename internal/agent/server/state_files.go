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

// Files in the state directory.
const (
	upstreamFile = "upstream.json"
	membersFile  = "members.json"
	storeFile    = "store.json" // ID of the last etcd cluster used
	dynamicFile  = config.SavedDynamicFile
	epochFile    = "leader_epoch.json"
	// keyAtStopFile holds the last leader key that a stopping agent could not release.
	keyAtStopFile = "key_at_stop.json"
	// patroniDynamicFile is Patroni's, in the data directory (row C-011).
	patroniDynamicFile = "patroni.dynamic.json"
	// slotUsersFile lists the members that have replication slots.
	slotUsersFile = "slot_users.json"
	// createdSlotsFile lists the permanent slots created here.
	createdSlotsFile = "permanent_slots.json"
)

// loadState reads a state file. It returns the zero value if the file cannot be read.
func loadState[T any](stateDir, name string) (known T) {
	b, err := os.ReadFile(filepath.Join(stateDir, name))
	if err != nil || json.Unmarshal(b, &known) != nil {
		var nothing T
		return nothing
	}
	return known
}

// KnownStore returns the ID of the etcd cluster last used with this state directory, or zero.
func KnownStore(stateDir string) uint64 { return loadState[uint64](stateDir, storeFile) }

// StateKeeper writes a file in the state directory durably.
type StateKeeper interface {
	SaveState(name string, content []byte) error
}

// saveState writes a state file.
func saveState(pg StateKeeper, name string, known any) error {
	b, err := json.Marshal(known)
	if err != nil {
		return err
	}
	return pg.SaveState(name, b)
}

// cachedDynamic returns the last dynamic configuration used by pgha or Patroni on this host, or nil. Without it, an
// invalid /config would turn synchronous replication off when the agent restarts.
func cachedDynamic(o postgres.Options) json.RawMessage {
	if raw := loadState[json.RawMessage](o.StateDir, dynamicFile); len(raw) > 0 {
		return raw
	}
	if KnownStore(o.StateDir) != 0 {
		return nil // ours was removed deliberately, and Patroni's file is older
	}
	return loadState[json.RawMessage](o.DataDir, patroniDynamicFile)
}

// KnownDynamic returns the dynamic configuration that the agent last used on this host, or else the initial one.
func KnownDynamic(c *config.Config) config.Dynamic {
	return firstDynamic(c, loadState[json.RawMessage](c.Pgha.StateDir, dynamicFile))
}

// savedState mirrors the state files.
type kept struct {
	config  json.RawMessage
	store   uint64 // etcd cluster ID
	epoch   election.LeaderEpoch
	members []string // see election.Local.Members
}

// savedLeaderEpoch is the newest leader epoch seen with this state directory, and its key prefix.
type savedLeaderEpoch struct {
	Path        string               `json:"path"`
	LeaderEpoch election.LeaderEpoch `json:"leader_epoch"`
}

func epochPath(c *config.Config) string { return c.Namespace + "/" + c.Scope }

// loadLeaderEpoch restores the saved epoch, so that the first snapshot of the store is checked for a rollback.
func (f *Facts) loadLeaderEpoch(stateDir string, c *config.Config) {
	if kept := loadState[savedLeaderEpoch](stateDir, epochFile); kept.Path == epochPath(c) {
		f.saved.epoch = kept.LeaderEpoch
		f.Known.Cluster.LeaderEpoch = kept.LeaderEpoch
		f.Known.Revision = kept.LeaderEpoch.ModRevision
		f.Known.KeyAtStop = loadState[election.Leader](stateDir, keyAtStopFile)
	}
}

// SaveKeyAtStop records a leader key that the exiting agent could not release, so that the next agent process can.
func (s *Server) SaveKeyAtStop(v *election.View) {
	key, unreleased := election.KeyAtStop(v)
	if !unreleased {
		return
	}
	if err := saveState(s.pg, keyAtStopFile, key); err != nil {
		s.Log.Warn("could not record the unreleased leader key; the next start may wait for its expiry", zap.Error(err))
	}
}

// unsavedState saves the changed state that the next agent process needs: the dynamic configuration, the etcd cluster
// ID, the newest leader epoch, and the other members that have data. If the store is lost, one of those members may
// have been leader after this one.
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
		if raw := f.RawConfig; !bytes.Equal(raw, f.saved.config) {
			files = append(files, file{dynamicFile, raw, func(f *Facts) { f.saved.config = raw }})
		}
		if c.ClusterID != 0 && c.ClusterID != f.saved.store {
			files = append(files, file{storeFile, c.ClusterID, func(f *Facts) { f.saved.store = c.ClusterID }})
		}
		if current && leaderEpoch != f.saved.epoch {
			files = append(
				files,
				file{
					epochFile,
					savedLeaderEpoch{epochPath(f.Config), leaderEpoch},
					func(f *Facts) { f.saved.epoch = leaderEpoch },
				},
			)
		}
	})
	if c.Leader.Present && v.Local.SystemID != "" && c.Initialize.SystemID == v.Local.SystemID {
		if names := election.MembersWithData(*c, v.Self.Name); v.Local.Members == nil ||
			!slices.Equal(names, v.Local.Members) {
			files = append(files, file{
				membersFile, names, func(f *Facts) { f.saved.members, f.Local.Members = names, names },
			})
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
			if f.name == dynamicFile { // otherwise restoring a backup would bring back these settings
				_ = os.Remove(filepath.Join(s.pg.Options().DataDir, patroniDynamicFile))
			}
			s.facts.With(f.saved)
		}
		return nil
	}
}

// loadFreeze restores a freeze by an earlier agent process. It must run before the server's configuration is written
// (docs/concepts/safety.md, hazard 2). It assumes that the vote was sent.
func (f *Facts) loadFreeze(pg *postgres.Server, log *zap.Logger) {
	rec, err := pg.Freezer.FreezeRecord()
	if _, serr := os.Stat(filepath.Join(pg.Options().StateDir, "data_id.json")); serr == nil {
		// The state directory survived, so any freeze record would be present.
		f.ConfirmNoVote()
	}
	switch {
	case err != nil:
		log.Error("could not read the freeze record in the state directory; the standby stays disconnected from the "+
			"primary as a precaution", zap.Error(err))
		f.RecoverFreeze(election.Freeze{Recorded: true, VoteSent: true, RestoreOff: true, Since: f.Clock()})
	case rec != nil:
		log.Warn("this standby had stopped streaming to vote in a failover before the agent restarted; it stays "+
			"frozen until that is resolved", zap.String("against", rec.Leader),
			zap.Int64("leader_revision", rec.LeaderRevision), zap.Uint64("epoch", rec.Epoch))
		since := rec.Since
		if since == 0 {
			since = f.Clock()
		}
		f.RecoverFreeze(election.RecoveredFreeze(rec.Epoch, rec.LeaderRevision, since, rec.Abandoned))
	}
}

// Restore applies c and loads what the previous agent process saved in the state directory. Call it before Run.
func (s *Server) Restore(c *config.Config) {
	f, stateDir := s.facts, s.pg.Options().StateDir
	// otherwise the saved state belongs to another cluster
	if held, err := s.pg.Data.State(); err == nil && held == datadir.Cluster {
		f.RawConfig = cachedDynamic(s.pg.Options())
		f.saved.config = loadState[json.RawMessage](stateDir, dynamicFile) // Patroni's file has yet to be saved as ours
		if len(loadState[json.RawMessage](s.pg.Options().DataDir, patroniDynamicFile)) > 0 {
			f.saved.config = nil // force a save, which removes Patroni's file
		}
	}
	f.SetConfig(c, firstDynamic(c, f.RawConfig))
	f.Upstream = loadState[member.Upstream](stateDir, upstreamFile)
	f.loadSlotUsers(stateDir, c.Name)
	f.slots.created = loadState[[]string](stateDir, createdSlotsFile)
	s.walAccess.withheld.Store(s.pg.Config.WithholdsWAL())
	f.saved.store = KnownStore(stateDir)
	f.loadLeaderEpoch(stateDir, c)
	if len(f.RawConfig) > 0 || f.Dynamic.StandbyCluster == nil {
		// To convert this data to a standby cluster, the operator removes the cached configuration. Members of the
		// former cluster are then not waited for.
		f.saved.members = loadState[[]string](stateDir, membersFile)
	}
	// The previous agent may have died between writing the files and reloading the server.
	f.MarkUnread()
	f.loadFreeze(s.pg, s.Log)
}

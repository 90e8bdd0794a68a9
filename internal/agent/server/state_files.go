package server

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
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
	// copiedSlotsFile lists the undeclared logical slots that are copies while the server is a standby.
	copiedSlotsFile = "copied_slots.json"
)

// LoadState reads a state file into known, which stays unchanged if the file does not exist.
func LoadState(dir, name string, known any) error {
	path := filepath.Join(dir, name)
	b, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(b, known)
	}
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return errhint.With(fmt.Errorf("could not read the state file %s: %w", path, err),
		"make the file readable for the agent; if it is damaged, remove it while the cluster has a leader")
}

// KnownStore returns the ID of the etcd cluster last used with this state directory, or zero.
func KnownStore(stateDir string) (id uint64, err error) {
	err = LoadState(stateDir, storeFile, &id)
	return id, err
}

// StateWriter writes a file in the state directory durably.
type StateWriter interface {
	SaveState(name string, content []byte) error
}

// saveState writes a state file.
func saveState(pg StateWriter, name string, known any) error {
	b, err := json.Marshal(known)
	if err != nil {
		return err
	}
	return pg.SaveState(name, b)
}

// loadDynamic restores the last dynamic configuration used by pgha or Patroni on this host. Without it, an invalid
// /config would turn synchronous replication off when the agent restarts.
func (f *Facts) loadDynamic(o postgres.Options) error {
	var ofPatroni json.RawMessage
	if err := LoadState(o.StateDir, dynamicFile, &f.RawConfig); err != nil {
		return err
	}
	err := LoadState(o.DataDir, patroniDynamicFile, &ofPatroni)
	if len(ofPatroni) == 0 { // otherwise a save is due, which removes Patroni's file
		f.saved.config = f.RawConfig
	}
	if len(f.RawConfig) > 0 || f.saved.store != 0 { // Patroni's file is older, even if ours was removed deliberately
		return nil
	}
	f.RawConfig = ofPatroni
	return err
}

// KnownDynamic returns the dynamic configuration that the agent last used on this host, or else the initial one. It
// serves to tune etcd, which must start without it; the agent reports an unreadable file.
func KnownDynamic(c *config.Config) config.Dynamic {
	var raw json.RawMessage
	_ = LoadState(c.Pgha.StateDir, dynamicFile, &raw)
	return firstDynamic(c, raw)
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
func (f *Facts) loadLeaderEpoch(stateDir string, c *config.Config) error {
	var kept savedLeaderEpoch
	if err := LoadState(stateDir, epochFile, &kept); err != nil || kept.Path != epochPath(c) {
		return err
	}
	f.saved.epoch = kept.LeaderEpoch
	f.Known.Cluster.LeaderEpoch = kept.LeaderEpoch
	f.Known.Revision = kept.LeaderEpoch.ModRevision
	return LoadState(stateDir, keyAtStopFile, &f.Known.KeyAtStop)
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
// (docs/development/proofs.md, hazard 2). It assumes that the vote was sent.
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
// It returns an error if a file exists but cannot be read.
func (s *Server) Restore(c *config.Config) error {
	f, stateDir := s.facts, s.pg.Options().StateDir
	err := LoadState(stateDir, storeFile, &f.saved.store)
	// otherwise the saved state belongs to another cluster
	if held, _ := s.pg.Data.State(); held == datadir.Cluster {
		err = errors.Join(err, f.loadDynamic(s.pg.Options()))
	}
	f.SetConfig(c, firstDynamic(c, f.RawConfig))
	err = errors.Join(err, LoadState(stateDir, upstreamFile, &f.Upstream), f.loadSlotUsers(stateDir, c.Name),
		LoadState(stateDir, copiedSlotsFile, &f.slots.copied),
		LoadState(stateDir, createdSlotsFile, &f.slots.created), f.loadLeaderEpoch(stateDir, c), s.pg.Data.LoadDamage())
	s.walAccess.withheld.Store(s.pg.Config.WithholdsWAL())
	if len(f.RawConfig) > 0 || f.Dynamic.StandbyCluster == nil {
		// To convert this data to a standby cluster, the operator removes the cached configuration. Members of the
		// former cluster are then not waited for.
		err = errors.Join(err, LoadState(stateDir, membersFile, &f.saved.members))
	}
	// The previous agent may have died between writing the files and reloading the server.
	f.RequestReload()
	f.loadFreeze(s.pg, s.Log)
	return err
}

const (
	// maxLogSize is the size in bytes above which a log is copied to a file with the suffix .1 and truncated. The logs
	// share the data volume and must not fill it.
	maxLogSize = 64 << 20
)

// rotateLog limits the size of the logs of PostgreSQL, the fencer and the embedded etcd.
func (s *Server) rotateLog(context.Context) error {
	state := s.pg.Options().StateDir
	return errors.Join(
		rotate(logFile(s.pg.Options()), maxLogSize),
		rotate(filepath.Join(state, "fencer.log"), maxLogSize),
		rotate(filepath.Join(state, "etcd.log"), maxLogSize),
	)
}

// rotate saves the end of a file that is too large and truncates it, because the writer keeps it open. Lines written in
// between are lost.
func rotate(path string, limit int64) (err error) {
	st, err := os.Stat(path)
	if errors.Is(err, os.ErrNotExist) || err == nil && st.Size() <= limit {
		return nil
	}
	if err != nil {
		return err
	}
	from, err := os.Open(path)
	if err != nil {
		return err
	}
	defer func() { _ = from.Close() }()
	to, err := os.OpenFile(path+".1", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = from.Seek(-limit, io.SeekEnd)
	if err == nil {
		_, err = io.Copy(to, io.LimitReader(from, limit))
	}
	if err = errors.Join(err, to.Close()); err != nil {
		// If there is no space for a copy, truncate the log anyway.
		err = fmt.Errorf("copy: %w", errors.Join(err, os.Remove(path+".1")))
	}
	return errors.Join(err, os.Truncate(path, 0))
}

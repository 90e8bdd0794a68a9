package server

import (
	"context"
	"maps"
	"os/exec"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
)

// readinessInterval is how often the data directory is checked for obstacles to a later clone or rewind.
const readinessInterval = 10 * time.Second

// checkCloneReadiness reports local conditions that would otherwise show only when a member has to be repaired. The
// logins are tested by checkAccess.
func (s *serverData) checkCloneReadiness(ctx context.Context) error {
	var found []problem.Problem
	dir, eff := s.pg.Data, s.settings().Effective
	blocked := func(what string, err error) {
		if err != nil {
			found = append(found, problem.New(problem.CloneBlocked, "%s: %v", what, err).
				WithRemedy("fix this before a member needs a clone"))
		}
	}
	blocked("a clone could not replace this member's data", dir.CheckReplaceable())
	if len(found) == 0 {
		blocked("a clone would fail or stop using a volume", dir.CheckMounts())
	}
	blocked("a base backup of this member would fail", dir.CheckCopyable(ctx))
	// The repository does not always have a suitable backup, so it is no substitute for pg_basebackup.
	if m := eff.ReplicaMethods; m[len(m)-1].Name == config.BaseBackupMethod &&
		(len(m) == 1 || m[0].Name == config.RepositoryMethod) {
		_, err := exec.LookPath(s.pg.Program("pg_basebackup"))
		blocked("this member could not be cloned", err)
	}
	if eff.UsePgRewind {
		found = append(found, s.rewindObstacles()...)
	}
	for _, rel := range slices.Sorted(maps.Values(dir.InnerTablespaces())) {
		found = append(found, problem.New(problem.TablespaceInDataDir,
			"tablespace %s is inside the data directory: pgha can clone it, but pg_rewind and backup tools may fail",
			dir.Path(rel)).WithRemedy("create a tablespace elsewhere, move the objects there, and drop this one"))
	}
	for _, path := range dir.Orphans() {
		found = append(found, problem.New(problem.OrphanedFiles,
			"%s holds files that a former data directory left behind", path).
			WithRemedy("delete that directory if no other cluster needs it"))
	}
	s.SetProblemsWhile("clone readiness", whileServerUp, found...)
	return nil
}

// rewindObstacles returns the local reasons why pg_rewind could not repair this member.
func (s *serverData) rewindObstacles() (found []problem.Problem) {
	if _, err := exec.LookPath(s.pg.Program("pg_rewind")); err != nil {
		found = append(found, problem.New(problem.RewindUnavailable, "pg_rewind could not run: %v", err).
			WithRemedy("install it, or disable use_pg_rewind"))
	}
	// pg_control keeps the previous value until a primary has run with the setting, as after an adoption.
	enabled := s.settings().Effective.Parameters["wal_log_hints"] == "on"
	if c, err := s.pg.Data.Control(); err == nil && !c.CanRewind() && !enabled {
		found = append(found, problem.New(problem.RewindUnavailable,
			"neither data checksums nor wal_log_hints are enabled, so a former primary needs a base backup").
			WithRemedy("enable wal_log_hints and restart, or disable use_pg_rewind"))
	}
	return found
}

package server

import (
	"cmp"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
)

// SourceWrites is the source of the problems that make all writes on the leader fail.
const SourceWrites = "writes"

// The conditions under which the result of a check remains valid.

func whileServerUp(v *election.View) bool { return v.Local.Server != election.ServerDown }

// whileNoPrimary ends at a promotion, after which SourceWrites covers the same problems.
func whileNoPrimary(v *election.View) bool {
	return !whileServerUp(v) || v.Local.Role != pgstate.RolePrimary
}

// whileServingClients includes an unresponsive server, because a full disk may be the reason for that.
func whileServingClients(v *election.View) bool {
	return election.LeadsRunning(v) || v.Local.Server == election.ServerUnresponsive
}

func untilBootstrapped(v *election.View) bool {
	return v.Store.Cluster.Initialize.State != election.BootstrapDone
}

func (s *serverData) reportBootstrapFailure(err error) {
	s.SetProblemsWhile("initdb",
		untilBootstrapped, problem.New(problem.BootstrapFailed, "could not bootstrap the cluster: %v", err).
			WithRemedy("%s", cmp.Or(errhint.Of(err), "check the bootstrap section of this member's configuration file")))
}

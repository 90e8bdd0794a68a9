package agent

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/election"
)

// The decision loop does not run, so no rule handles the command.
func TestRunCommand_EndsWithoutStart(t *testing.T) {
	for name, c := range map[string]struct {
		job  election.JobKind
		want time.Duration
	}{
		"nothing prepares it":         {election.JobNone, election.CommandIdleTimeout},
		"a canceled job does not end": {election.JobRewind, api.ReinitializeTimeout},
	} {
		synctest.Test(t, func(t *testing.T) {
			a := newIdleAgent(t, Options{})
			a.facts.With(func(f *server.Facts) {
				f.Known.Cluster.Leader = election.Leader{Present: true, Name: "b"}
				f.Job = election.Job{Kind: c.job, Cancelling: true}
			})
			start := time.Now()
			reply := a.Reinitialize(t.Context(), api.ReinitializeRequest{Force: true})
			if reply.Outcome() != api.OutcomeRefused || !strings.Contains(reply.Text, "the data directory is unchanged") {
				t.Errorf("%s: got %+v", name, reply)
			}
			if took, left := time.Since(start), a.view().Commands; took != c.want || len(left) != 0 {
				t.Errorf("%s: returned after %s, want %s; pending commands: %+v", name, took, c.want, left)
			}
		})
	}
}

package server

import (
	"testing"
	"time"

	"github.com/pgha/pgha/internal/agent/agenttest"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
)

// resetRecorder records resets of the data ID.
type resetRecorder struct{ agenttest.Calls }

func (*resetRecorder) Options() postgres.Options       { return postgres.Options{} }
func (*resetRecorder) CrashReason(string, bool) string { return "out of memory" }
func (d *resetRecorder) ResetID() error                { d.Record("reset ID"); return nil }

// Its WAL was not repaired, so it may report less than it has acknowledged.
func TestDetectRestart_InvalidatesStandbyVote(t *testing.T) {
	incarnation := func(role pgstate.Role, start int64, checkpointer int) postgres.Observation {
		return postgres.Observation{Role: role, StartTime: time.Unix(start, 0), CheckpointerPID: checkpointer}
	}
	standby, primary := pgstate.RoleStandby, pgstate.RolePrimary
	first := incarnation(standby, 1, 7)
	for name, r := range map[string]struct {
		before, now            postgres.Observation
		adopted, unknownServer bool
		reported, did          string
	}{
		"still running":                               {before: first, now: first},
		"the agent restarted it":                      {before: first, now: incarnation(standby, 2, 8)},
		"a new agent finds it":                        {now: first, adopted: true},
		"its checkpointer is not known":               {before: first, now: incarnation(standby, 1, 0)},
		"the agent started it after a failed attempt": {before: first, now: incarnation(standby, 2, 8), unknownServer: true},
		"crash restart":                               {before: first, now: incarnation(standby, 1, 8), reported: "server.restarted", did: "reset ID"},
		"restarted outside pgha":                      {before: first, now: incarnation(standby, 2, 8), adopted: true, reported: "server.started_externally", did: "reset ID"},
		"started outside pgha":                        {now: first, adopted: true, unknownServer: true, reported: "server.started_externally", did: "reset ID"},
		"crash restart of a primary":                  {before: incarnation(primary, 1, 7), now: incarnation(primary, 1, 8), reported: "server.restarted"},
	} {
		pg := new(resetRecorder)
		w := &restartDetector{Tracker: agenttest.Tracker(), pg: pg, resetID: pg.ResetID, facts: &Facts{Facts: new(member.Facts), lastResponse: r.before}}
		w.unknownServer.Store(r.unknownServer)
		w.detectRestart(r.now, r.adopted)
		w.detectRestart(r.now, r.adopted) // a second observation reports nothing new
		if did := pg.Take(); agenttest.FirstRule(w.Tracker) != r.reported || did != r.did {
			t.Errorf("%s: event %q, calls %q", name, agenttest.FirstRule(w.Tracker), did)
		}
	}
}

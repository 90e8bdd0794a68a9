package server

import (
	"testing"
	"time"

	"github.com/pgha/pgha/internal/agent/agenttest"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
)

// resetRecorder records resets of the data ID.
type disowned struct{ agenttest.Calls }

func (*disowned) Options() postgres.Options    { return postgres.Options{} }
func (*disowned) WhyEnded(string, bool) string { return "out of memory" }
func (d *disowned) ResetID() error             { d.Record("reset ID"); return nil }

// Its WAL was not repaired, so it may report less than it has acknowledged.
func TestDetectRestart_InvalidatesStandbyVote(t *testing.T) {
	life := func(role election.Role, start int64, checkpointer int) postgres.Observation {
		return postgres.Observation{Role: role, StartTime: time.Unix(start, 0), CheckpointerPID: checkpointer}
	}
	standby, primary := election.RoleStandby, election.RolePrimary
	first := life(standby, 1, 7)
	for name, r := range map[string]struct {
		before, now            postgres.Observation
		adopted, unknownServer bool
		told, did              string
	}{
		"still running":                               {before: first, now: first},
		"the agent restarted it":                      {before: first, now: life(standby, 2, 8)},
		"a new agent finds it":                        {now: first, adopted: true},
		"its checkpointer is not known":               {before: first, now: life(standby, 1, 0)},
		"the agent started it after a failed attempt": {before: first, now: life(standby, 2, 8), unknownServer: true},
		"crash restart":                               {before: first, now: life(standby, 1, 8), told: "server.restarted", did: "reset ID"},
		"restarted outside pgha":                      {before: first, now: life(standby, 2, 8), adopted: true, told: "server.started_externally", did: "reset ID"},
		"started outside pgha":                        {now: first, adopted: true, unknownServer: true, told: "server.started_externally", did: "reset ID"},
		"crash restart of a primary":                  {before: life(primary, 1, 7), now: life(primary, 1, 8), told: "server.restarted"},
	} {
		pg := new(disowned)
		w := &lifeWatch{Tracker: agenttest.Tracker(), pg: pg, resetID: pg.ResetID, facts: &Facts{Facts: new(member.Facts), said: r.before}}
		w.unknownServer.Store(r.unknownServer)
		w.noteRestartByItself(r.now, r.adopted)
		w.noteRestartByItself(r.now, r.adopted) // a second observation reports nothing new
		if did := pg.Take(); agenttest.FirstRule(w.Tracker) != r.told || did != r.did {
			t.Errorf("%s: event %q, calls %q", name, agenttest.FirstRule(w.Tracker), did)
		}
	}
}

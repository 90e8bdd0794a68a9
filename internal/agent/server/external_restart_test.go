package server

import (
	"testing"
	"time"

	"github.com/pgha/pgha/internal/agent/agenttest"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
)

// disowned is a server whose copy of the data may lose its name.
type disowned struct{ agenttest.Calls }

func (*disowned) Options() postgres.Options    { return postgres.Options{} }
func (*disowned) WhyEnded(string, bool) string { return "out of memory" }
func (d *disowned) ResetID() error             { d.Record("disown"); return nil }

// Nobody has mended its WAL, so it may say less than it has acknowledged.
func TestAStandbyThatTheAgentDidNotStartLosesItsVote(t *testing.T) {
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
		"it runs on":                       {before: first, now: first},
		"the agent restarted it":           {before: first, now: life(standby, 2, 8)},
		"a new agent finds it":             {now: first, adopted: true},
		"its checkpointer is not known":    {before: first, now: life(standby, 1, 0)},
		"the agent started it after a try": {before: first, now: life(standby, 2, 8), unknownServer: true},
		"it restarted by itself":           {before: first, now: life(standby, 1, 8), told: "server.restarted", did: "disown"},
		"somebody restarted it":            {before: first, now: life(standby, 2, 8), adopted: true, told: "server.by_hand", did: "disown"},
		"somebody started it":              {now: first, adopted: true, unknownServer: true, told: "server.by_hand", did: "disown"},
		"a primary restarted by itself":    {before: life(primary, 1, 7), now: life(primary, 1, 8), told: "server.restarted"},
	} {
		pg := new(disowned)
		w := &lifeWatch{Tracker: agenttest.Tracker(), pg: pg, resetID: pg.ResetID, facts: &Facts{Facts: new(member.Facts), said: r.before}}
		w.unknownServer.Store(r.unknownServer)
		w.noteRestartByItself(r.now, r.adopted)
		w.noteRestartByItself(r.now, r.adopted) // the next look finds nothing new
		if did := pg.Take(); agenttest.FirstRule(w.Tracker) != r.told || did != r.did {
			t.Errorf("%s: told %q, did %q", name, agenttest.FirstRule(w.Tracker), did)
		}
	}
}

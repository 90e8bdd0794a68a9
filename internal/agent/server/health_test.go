package server

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/agent/agenttest"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

type recordedSession struct{ last string }

func (r *recordedSession) SessionAccepted() { r.last = "accepted" }
func (r *recordedSession) SessionRefused(_ int, _ string, restartable bool) {
	r.last = fmt.Sprint("refused, restartable: ", restartable)
}

// Only a persistent fault of the server reaches the rules. Every other persistent failure is a problem.
func TestCheckSessions_ActsOnlyOnServerFaults(t *testing.T) {
	const fault = postgres.SessionServerFault
	for name, tc := range map[string]struct {
		results  []postgres.SessionResult // the last one repeats
		recorded string
		problem  problem.Code
	}{
		"healthy":              {[]postgres.SessionResult{postgres.SessionOpened}, "accepted", ""},
		"fault":                {[]postgres.SessionResult{fault}, "refused, restartable: true", ""},
		"missing library":      {[]postgres.SessionResult{postgres.SessionMisconfigured}, "refused, restartable: false", ""},
		"brief fault":          {[]postgres.SessionResult{fault, fault, postgres.SessionOpened}, "accepted", ""},
		"fault during a crash": {[]postgres.SessionResult{postgres.SessionUnknown, fault}, "", ""},
		"too many connections": {[]postgres.SessionResult{postgres.SessionNoConnections}, "accepted", problem.ConnectionsExhausted},
		"changed password":     {[]postgres.SessionResult{postgres.SessionLoginRejected}, "accepted", problem.AgentLoginFailed},
		"timeout":              {[]postgres.SessionResult{postgres.SessionUnknown}, "", problem.SessionCheckFailed},
	} {
		recorded, calls := &recordedSession{}, 0
		c := &sessionCheck{
			Tracker: agenttest.Tracker(), results: recorded, postmaster: func() int { return 7 },
			try: func(context.Context) (postgres.SessionResult, error) {
				calls++
				return tc.results[min(calls, len(tc.results))-1], errBroken
			},
		}
		err := c.checkSessions(t.Context())
		var code problem.Code
		for _, p := range c.Problems() {
			code += p.Code
		}
		if err != nil || recorded.last != tc.recorded || code != tc.problem {
			t.Errorf("%s: recorded %q, problem %q, error %v", name, recorded.last, code, err)
		}
	}
}

func TestSessionWork_IsDueSoonerAfterAChangeOrAFailure(t *testing.T) {
	healthy := serverSigns{postmaster: 7, loaded: 1, responding: true}
	for name, tc := range map[string]struct {
		result postgres.SessionResult
		signs  serverSigns
		due    time.Duration
	}{
		"healthy":        {postgres.SessionOpened, healthy, sessionInterval},
		"restarted":      {postgres.SessionOpened, serverSigns{8, 1, true}, 0},
		"reloaded":       {postgres.SessionOpened, serverSigns{7, 2, true}, 0},
		"query failed":   {postgres.SessionOpened, serverSigns{7, 1, false}, 0},
		"fault":          {postgres.SessionServerFault, healthy, failedSessionInterval},
		"login rejected": {postgres.SessionLoginRejected, healthy, rejectedSessionInterval},
	} {
		const start = time.Hour
		signs := healthy
		c := &sessionCheck{
			Tracker: agenttest.Tracker(), results: &recordedSession{}, postmaster: func() int { return 7 },
			observed: func() serverSigns { return signs },
			try:      func(context.Context) (postgres.SessionResult, error) { return tc.result, errBroken },
		}
		c.Clock = func() election.Instant { return start }
		if err := c.sessionWork(&election.View{Now: start})(t.Context()); err != nil {
			t.Fatal(err)
		}
		signs = tc.signs
		var due time.Duration
		for due < time.Minute && c.sessionWork(&election.View{Now: start + due}) == nil {
			due += time.Second
		}
		if due != tc.due {
			t.Errorf("%s: the next test session is due after %s, want %s", name, due, tc.due)
		}
	}
}

func TestDegraded_CountsEachRelevantProblem(t *testing.T) {
	rejected := problem.Problem{Code: problem.ParameterRejected}
	got := Degraded([]problem.Problem{rejected, {Code: problem.EtcdUnreachable}, {Code: problem.DiskFull}, rejected})
	if want := "disk_full,parameter_rejected,parameter_rejected"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// PostgreSQL ignores case, so the confirmations of one of these members would count for the other.
func TestIndistinguishable_NamesThatDifferInCase(t *testing.T) {
	members := []election.Member{{Name: "B"}, {Name: "b"}, {Name: "c"}, {Name: "D"}, {Name: "Ü"}, {Name: "ü"}}
	if got, want := indistinguishable(members, []string{"b", "c", "d"}), []string{"B", "b", "d"}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

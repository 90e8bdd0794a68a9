package task

import (
	"context"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/pgha/pgha/internal/agent/agenttest"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
)

// What nothing rests on must not end the agent of a server that its clients use.
func TestAnUpkeepThatPanicsEndsNothing(t *testing.T) {
	core, logs := observer.New(zap.ErrorLevel)
	a, _ := newRunner(t)
	a.Log = zap.New(core)
	var waits []string
	look := func(at int) error {
		return a.within(t.Context(), "look at it", func(context.Context) error {
			_ = waits[at]
			return nil
		})(t.Context())
	}
	_, _ = look(3), look(3)
	if standing := a.AppendTo(nil); len(standing) != 1 || !strings.Contains(standing[0], "index out of range [3]") {
		t.Errorf("list says %q", standing)
	}
	if all := logs.All(); len(all) != 1 || !strings.Contains(all[0].ContextMap()["stack"].(string), "TestAnUpkeepThatPanicsEndsNothing") {
		t.Errorf("want one line that says where it was: %v", all)
	}
	waits = append(waits, "")
	if err := look(0); err != nil || len(a.AppendTo(nil)) != 0 {
		t.Errorf("it works again, and list says %q", a.AppendTo(nil))
	}
}

func TestAnUpkeepEndsWithItsScope(t *testing.T) {
	a, m := newRunner(t)
	ended := make(chan error)
	u := &Task{Step: Named("wait"), While: Scope{"at times", func(v *election.View) bool { return v.Own.Held() }}, Interval: time.Hour, Timeout: time.Hour, Due: Whenever(func(ctx context.Context) error {
		<-ctx.Done()
		ended <- ctx.Err()
		return nil
	})}
	a.Tasks = []*Task{u}
	leader := &election.View{Own: election.Own{Revision: 1, Lease: 1}}
	a.Begin(&election.View{}, false)
	if m.UnderWay(&u.Step) {
		t.Fatal("it is done by one that does not lead")
	}
	a.Begin(leader, false)
	if a.Begin(leader, false); !m.UnderWay(&u.Step) {
		t.Fatal("the leader does not do it")
	}
	a.Begin(&election.View{}, false)
	if err := <-ended; err == nil {
		t.Error("it ended by itself")
	}
	a.Wait()
	if a.Begin(leader, false); m.UnderWay(&u.Step) {
		t.Error("it is done again before its time")
	}
	if said := a.State(); len(said) != 1+len(m.Tended()) || said[0].Name != "wait" || said[0].Scope != "at times" || said[0].Begun == 0 || said[0].Failure != "" {
		t.Errorf("why says %+v", said)
	}
}

// Standbys that are ready are let in before the set changes, which would wait for them in vain.
func TestWhatIsFirstBeginsBeforeThePlan(t *testing.T) {
	a, _ := newRunner(t)
	var begun []string
	does := func(name string) *Task {
		return &Task{Step: Named(name), While: Scope{"always", func(*election.View) bool { return true }}, Timeout: time.Second, Due: func(*election.View) Work {
			begun = append(begun, name)
			return nil
		}}
	}
	first := does("first")
	first.First = true
	a.Tasks = []*Task{does("later"), first}
	a.Begin(&election.View{}, true)
	begun = append(begun, "the plan")
	if a.Begin(&election.View{}, false); strings.Join(begun, ", ") != "first, the plan, later" {
		t.Errorf("began %q", begun)
	}
}

// newRunner returns a Runner without tasks, and the member that runs its steps.
func newRunner(t *testing.T) (*Runner, *member.Member) {
	t.Helper()
	rt := agenttest.Runtime(t)
	m := member.New(member.Options{Name: "a", World: rt, Log: zap.NewNop()})
	return &Runner{Runtime: rt, Tracker: agenttest.Tracker(), Steps: m}, m
}

package agent

import (
	"context"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/restapi"
)

// work is one run of an upkeep. Nil: there is nothing to do.
type work func(context.Context) error

// upkeep is something that is kept in order beside the decisions. It decides nothing about who may write. `pghactl why` names it.
type upkeep struct {
	member.Step
	// while: it is done only then. What is under way is called off when that ends.
	while scope
	// every is the least time between two beginnings, most what one run may take.
	every, most time.Duration
	due         func(*election.View) work
	// first: it is begun before what was decided is carried out.
	first bool
	// sync: it changes synchronous_standby_names, which nothing else does meanwhile.
	sync bool

	span  context.Context //nolint:containedctx // from the moment at which its scope began until that ends
	leave context.CancelFunc
}

// upkeeps are all of them.
type upkeeps struct {
	world
	*troubles
	steps stepper
	list  []*upkeep
}

// stepper does short work beside the decisions (internal/member).
type stepper interface {
	Once(s *member.Step, most time.Duration, do func(context.Context) error)
	OnceInSync(s *member.Step, most time.Duration, do func(context.Context) error)
	MayBegin(s *member.Step) bool
	Last(s *member.Step) (begun election.Instant, failure string)
	// Tended is what the member keeps in order itself.
	Tended() []member.Tended
}

// scope says when an upkeep is done.
type scope struct {
	name string
	now  func(*election.View) bool
}

func named(name string) member.Step { return member.Step{Name: name} }

// whenever is an upkeep that has something to do each time.
func whenever(do work) func(*election.View) work {
	return func(*election.View) work { return do }
}

// allUpkeeps is everything that an agent keeps in order beside what its member tends.
func (a *Agent) allUpkeeps() []*upkeep {
	always := scope{"always", func(*election.View) bool { return true }}
	leading := scope{"while this member leads", func(v *election.View) bool { return v.Own.Held() }}
	writable := scope{"while its server is the primary", election.LeadsRunning}
	calm := scope{"while the server answers and no job runs", a.facts.calm}
	served := scope{"while the server answers, no job runs and there is no pause", func(v *election.View) bool { return a.facts.calm(v) && !v.Policy.Pause }}
	idle := scope{"while no job runs", func(v *election.View) bool { return v.Job.Kind == election.JobNone }}
	standby := scope{"while the server is a standby and no job runs", func(v *election.View) bool {
		return v.Local.Server == election.ServerRunning && v.Local.Role == election.RoleStandby && v.Job.Kind == election.JobNone
	}}
	primary := scope{"while the server is a primary", func(v *election.View) bool {
		return v.Local.Server == election.ServerRunning && v.Local.Role == election.RolePrimary
	}}
	stopping := scope{"while a shutdown waits for receivers", func(*election.View) bool { return a.server.left.Load() != nil }}
	all := []*upkeep{
		// Before a change of the set, which would wait for those that are ready.
		{Step: named("let standbys of this timeline confirm commits"), while: primary, most: syncUpkeepTime, due: a.server.unprovenWork, first: true, sync: true},
		{Step: named("have commits wait from a promotion on"), while: standby, most: syncUpkeepTime, due: a.server.voterWork, sync: true},
		{Step: named("do the scheduled restart"), while: always, most: restartMost, due: a.restarts.work},
		{Step: named("carry declared settings"), while: leading, most: storeCall, due: a.declared.work},
		{Step: named("remember for the next start"), while: always, most: fencerCall, due: a.unsaved},
		{Step: named("remember who has slots"), while: always, most: fencerCall, due: a.server.serverSlots.unsaved},
		{Step: named("remember the settings of a start"), while: always, most: fencerCall, due: a.server.startedWork, first: true},
		{Step: named("end the streams of others"), while: stopping, most: member.FastPatience, due: a.server.streamsWork},
		{Step: named("ask who else has this name"), while: always, most: 2 * namesakeTime, due: a.namesakes.work},
		{Step: named("let others receive WAL"), while: always, most: fencerCall, due: a.server.ownLog.work},
		{Step: named("keep the password file"), while: standby, every: 10 * time.Second, most: lookTimeout, due: whenever(a.pg.KeepPassFile)},
		{Step: named("archive the timelines that were left out"), while: writable, every: time.Second, most: 5 * time.Minute, due: a.server.reservedWork},
		{Step: named("archive the end of a former primary"), while: calm, every: 5 * time.Second, most: archiveTime, due: a.server.owedWork},
		{Step: named("rotate the server's log"), while: always, every: time.Minute, most: time.Minute, due: whenever(a.rotateLog)},
		{Step: named("look for what keeps clients from writing"), while: writable, every: obstacleLook, most: lookTimeout, due: whenever(a.server.findObstacles)},
		{Step: named("end a shutdown that waits for clients"), while: served, every: 5 * time.Second, most: fencerCall, due: whenever(a.server.endSmartStop)},
		{Step: named("end a receiver that hangs"), while: standby, every: 5 * time.Second, most: fencerCall, due: whenever(a.server.endHungReceiver)},
		{Step: named("look for full file systems"), while: standby, every: obstacleLook, most: lookTimeout, due: whenever(a.server.findFullDisks)},
		{Step: named("look at the archiver"), while: calm, every: archiverLook, most: checkTime, due: whenever(a.server.checkArchiver)},
		{Step: named("compare settings"), while: calm, most: checkTime, due: a.server.settingsWork},
		{Step: named("try logins"), while: calm, most: checkTime, due: a.server.accessWork},
		{Step: named("remove old data"), while: idle, every: time.Minute, most: time.Minute, due: a.server.retiredWork},
		{Step: named("look for space for a copy"), while: idle, every: time.Second, most: time.Minute, due: a.server.spaceWork},
	}
	if a.opt.MoveEtcd != nil { // it does not stay on the primary's node (docs/safety.md, hole 20)
		all = append(all, &upkeep{Step: named("move etcd's leadership"), while: leading, every: etcdEvery, most: 3 * storeCall, due: whenever(a.opt.MoveEtcd)})
	}
	return all
}

// begin begins what is due, before what was decided is carried out (first) or after that.
func (k *upkeeps) begin(v *election.View, first bool) {
	for _, u := range k.list {
		if u.first != first || !u.inScope(k.life, v) {
			continue
		}
		if begun, _ := k.steps.Last(&u.Step); begun != 0 && k.Now()-begun < u.every || !k.steps.MayBegin(&u.Step) {
			continue
		}
		once := k.steps.Once
		if u.sync {
			once = k.steps.OnceInSync
		}
		if do := u.due(v); do != nil {
			once(&u.Step, u.most, k.within(u.span, u.Name, do))
		}
	}
}

// inScope says whether the upkeep is done at present, and calls off what is under way when that ends.
func (u *upkeep) inScope(life context.Context, v *election.View) bool {
	in := u.while.now(v)
	switch {
	case in && u.leave == nil:
		u.span, u.leave = context.WithCancel(life)
	case !in && u.leave != nil:
		u.leave()
		u.leave = nil
	}
	return in
}

// within calls work off with its scope.
func (k *upkeeps) within(span context.Context, name string, do work) work {
	do = k.recovering(name, do)
	return func(ctx context.Context) error {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(span, cancel)()
		return do(ctx)
	}
}

// recovering tells of a panic in work, and the agent goes on: what is kept in order here is not worth an outage. In any
// other step a panic ends the agent, and the next one starts from what store, fencer and disk say.
func (t *troubles) recovering(name string, do work) work {
	return func(ctx context.Context) error {
		defer func() {
			what := recover()
			if what == nil {
				t.setProblems(name)
				return
			}
			mistake := fmt.Sprintf("a mistake in pgha keeps this agent from one of its checks (%s): %v. The agent's log says where: please report it", name, what)
			if fresh, _ := t.note(name, mistake); len(fresh) > 0 {
				t.log.Error(mistake, zap.Stack("stack"))
			}
		}()
		return do(ctx)
	}
}

// state is what `pghactl why` says of them.
func (k *upkeeps) state() (out []restapi.Upkeep) {
	for _, u := range k.list {
		begun, failure := k.steps.Last(&u.Step)
		out = append(out, restapi.Upkeep{Name: u.Name, Scope: u.while.name, Begun: begun, Failure: failure})
	}
	for _, t := range k.steps.Tended() {
		begun, failure := k.steps.Last(t.Step)
		out = append(out, restapi.Upkeep{Name: t.Name, Scope: t.While, Begun: begun, Failure: failure})
	}
	return out
}

package managed

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/backupclient"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/api/kube/report"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/dcs/storekey"
	"github.com/pgha/pgha/internal/feature"
)

// requestsKey holds the last request of each action. A request is recorded before it is carried out, so it is never
// repeated, even by the next leader.
const requestsKey storekey.Key[[]record] = "pgha/requests"

// switchoverTimeout limits the wait for the new leader while nothing makes progress.
const switchoverTimeout = 2 * time.Minute

// maxAge limits how late a request may interrupt clients or discard commits.
const maxAge = 5 * time.Minute

// maxEarlierIDs is the number of IDs that are remembered for each action besides the last one.
const maxEarlierIDs = 20

type record struct {
	report.Result
	Member string `json:"member"` // that carries it out
	// Earlier holds the IDs of previous requests, so that reverting a commit in Git does not repeat one.
	Earlier []string `json:"earlier,omitempty"`
}

// requests carries out each request at most once.
type requests struct {
	perform func(context.Context, report.Request) (message string, err error)
	// active holds the actions that this process is carrying out.
	active sync.Map
}

func find(records []record, action string) *record {
	if i := slices.IndexFunc(records, func(r record) bool { return r.Action == action }); i >= 0 {
		return &records[i]
	}
	return nil
}

// start records and begins the new requests, and fails those whose agent has gone. Without a leader, only a restore can
// be ended.
func (q *requests) start(ctx context.Context, env feature.Env, state *cluster.State, wanted []report.Request) error {
	self := env.Member.State()
	if !self.Joined {
		return nil
	}
	records, _ := requestsKey.In(state.Snapshot)
	for _, r := range records {
		_, active := q.active.Load(r.Action)
		_, registered := state.Find(r.Member)
		if r.State == report.Running && (r.Member == self.Name && !active || !registered) {
			interrupted := fmt.Errorf("the agent of %s stopped, so the outcome is unknown", r.Member)
			if err := finish(ctx, env, report.Request{Action: r.Action, ID: r.ID}, "", interrupted); err != nil {
				return err
			}
		}
	}
	for _, request := range wanted {
		endsRestore := request.Action == report.AcceptRestore || request.Action == report.AbandonRestore
		mayRun := env.Member.LeaderFor() > 0 || endsRestore && state.Restore.Active()
		if last := find(records, request.Action); mayRun && (last == nil || last.ID != request.ID) {
			if err := q.claim(ctx, env, request); err != nil {
				return err
			}
		}
	}
	return nil
}

// claim records a request and begins it, unless another member has done that or the previous one is still running.
func (q *requests) claim(ctx context.Context, env feature.Env, request report.Request) error {
	claimed := false
	_, err := requestsKey.Update(ctx, env.Store, func(records *[]record) {
		claimed = false
		if find(*records, request.Action) == nil {
			*records = append(*records, record{Result: report.Result{Action: request.Action}})
		}
		r := find(*records, request.Action)
		if r.ID == request.ID || r.State == report.Running {
			return
		}
		claimed = !slices.Contains(r.Earlier, request.ID)
		if r.ID != "" && !slices.Contains(r.Earlier, r.ID) {
			r.Earlier = append(r.Earlier, r.ID)[max(0, len(r.Earlier)+1-maxEarlierIDs):]
		}
		r.ID = request.ID
		r.Member = env.Member.State().Name
		r.State = report.Running
		r.Message = ""
		if !claimed {
			r.State, r.Message = report.Failed, "an earlier request had this value; set a new one"
		}
	})
	if err != nil || !claimed {
		return err
	}
	env.Log.Info("starting a request from pgha-operator", zap.String("action", request.Action),
		zap.String("id", request.ID))
	q.active.Store(request.Action, true)
	go func() {
		defer q.active.Delete(request.Action)
		message, err := q.performSafely(ctx, request)
		// The store is often busy after a switchover.
		for ctx.Err() == nil && finish(ctx, env, request, message, err) != nil {
			env.Tick(ctx, feature.TickInterval)
		}
	}()
	return nil
}

// performSafely turns a panic into an error, because it would otherwise end the agent.
func (q *requests) performSafely(ctx context.Context, request report.Request) (message string, err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("internal error: %v", p)
		}
	}()
	return q.perform(ctx, request)
}

// finish records the outcome of a running request.
func finish(ctx context.Context, env feature.Env, request report.Request, message string, failure error) error {
	state := report.Succeeded
	if failure != nil {
		state, message = report.Failed, strings.TrimSuffix(failure.Error()+"; "+errhint.Of(failure), "; ")
	}
	_, err := requestsKey.Update(ctx, env.Store, func(records *[]record) {
		if r := find(*records, request.Action); r != nil && r.ID == request.ID && r.State == report.Running {
			r.State, r.Message = state, truncate(message)
		}
	})
	return err
}

// checkCurrent returns an error if the situation for which a request was made has passed. A request waits while there
// is no leader or no operator.
func checkCurrent(request report.Request, state *cluster.State, now time.Time) error {
	made := request.Time.Add(time.Second)
	changes := admin.RoleChanges(state)
	plan, _ := backupclient.RestorePlanOf(state.Restore) // zero if there is none
	var reason string
	switch {
	case request.Action == report.Backup:
		return nil
	case now.Sub(made) > maxAge:
		reason = fmt.Sprintf("the request is older than %s", maxAge)
	case request.Action == report.Switchover && len(changes) > 0 && changes[len(changes)-1].Time.After(made):
		reason = "the leader has changed since the request was made"
	case request.Action != report.Switchover && plan.Created.After(made):
		reason = "the restore began after the request was made"
	default:
		return nil
	}
	return errhint.With(errors.New(reason), "nothing was done; to repeat the request, set a new value")
}

// actions performs requests as the corresponding commands of pghactl do.
type actions struct {
	admin    *admin.Client
	env      feature.Env
	restores Restores
}

func (a actions) perform(ctx context.Context, request report.Request) (string, error) {
	state, err := a.admin.Load(ctx)
	if err == nil {
		err = checkCurrent(request, state, time.Now())
	}
	if err != nil {
		return "", err
	}
	switch request.Action {
	case report.Switchover:
		move := cluster.Move{Leader: state.Leader.Name, Candidate: request.Argument, Requester: "pgha-operator"}
		for _, check := range a.admin.Preflight(ctx, state, move) {
			if check.Severity == problem.Critical {
				return "", errhint.With(errors.New("a switchover is not possible: "+check.Summary), "%s", check.Remedy)
			}
		}
		result, err := a.admin.Switchover(ctx, state, move, switchoverTimeout)
		return result.Message, err
	case report.Backup:
		operation, err := afterOtherBackups(ctx, a.env, func() (feature.Record, error) {
			state, err := a.admin.Load(ctx) // the leader may have changed
			if err != nil {
				return feature.Record{}, err
			}
			return backupclient.Start(ctx, a.admin, state, backupapi.Params{Type: backupapi.Type(request.Argument)})
		})
		if err == nil {
			_, err = a.admin.WaitOperation(ctx, operation.ID, func(feature.Record) {})
		}
		return "the backup is complete", err
	case report.AcceptRestore:
		return "the restored member " + state.Restore.Member + " is the primary", a.restores.AcceptAndWait(ctx, state)
	case report.AbandonRestore:
		return "the restore was abandoned", a.restores.Abandon(ctx, state)
	}
	return "", fmt.Errorf("this agent does not support the action %q; upgrade the image", request.Action)
}

// afterOtherBackups calls start once no backup is running, because the leader takes only one at a time. The other
// backup cannot stand in for the requested one: it began earlier, and may be of another type.
func afterOtherBackups(
	ctx context.Context, env feature.Env, start func() (feature.Record, error),
) (feature.Record, error) {
	for {
		before, err := newestBackup(ctx, env)
		if err != nil {
			return before, err
		}
		if before.ID == 0 || before.Status.Finished() || before.MemberLost {
			started, err := start()
			if err == nil {
				return started, nil
			}
			// The scheduler may have been faster.
			if after, failed := newestBackup(ctx, env); failed != nil || after.ID == before.ID {
				return started, err
			}
		}
		if !wait.Sleep(ctx, feature.TickInterval) {
			return before, ctx.Err()
		}
	}
}

// newestBackup returns the operation of the last backup, which has the ID zero if there is none.
func newestBackup(ctx context.Context, env feature.Env) (newest feature.Record, _ error) {
	records, err := feature.NewRecords(env.Store).List(ctx)
	if err != nil {
		return newest, fmt.Errorf("could not check for a running backup: %w", err)
	}
	for _, r := range records {
		if r.Kind == backupapi.Kind {
			newest = r
		}
	}
	return newest, nil
}

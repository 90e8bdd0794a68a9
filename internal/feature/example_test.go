package feature_test

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs/memory"
	"github.com/pgha/pgha/internal/feature"
)

// register is the function Register of a feature, which would have a package of its own.
func register(host *feature.Host) {
	host.AddOperation(feature.Operation{Kind: "reindex", LeaderOnly: true, Resumable: true, Run: reindex})
}

// reindex is a resumable operation.
func reindex(ctx context.Context, env feature.Env, run *feature.Execution) (any, error) {
	var tables []string
	if err := json.Unmarshal(run.Params, &tables); err != nil {
		return nil, err
	}
	next := 0
	if run.Checkpoint != nil { // the agent was restarted
		if err := json.Unmarshal(run.Checkpoint, &next); err != nil {
			return nil, err
		}
	}
	for i := next; i < len(tables); i++ {
		env.Log.Info("reindexing table", zap.String("table", tables[i])) // the work goes here, and honors ctx
		run.Report(feature.Progress{Done: int64(i + 1), Total: int64(len(tables)), Unit: "tables"})
		if err := run.Save(ctx, i+1); err != nil {
			return nil, err
		}
	}
	return map[string]int{"reindexed": len(tables)}, nil
}

func Example() {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()

	// Package agentcmd passes the real environment.
	store := memory.NewServer(func() time.Duration { return 0 }).Store("/service/demo")
	host := feature.NewHost(feature.Env{Member: leader{}, Log: zap.NewNop(), Problems: discard{}, Store: store})
	register(host)
	go host.Run(ctx)

	// POST /pgha/operations does the same.
	r, err := host.Start(ctx, "reindex", json.RawMessage(`["orders", "customers"]`))
	for err == nil && !r.Status.Finished() {
		time.Sleep(10 * time.Millisecond)
		r, err = feature.NewRecords(store).Get(ctx, r.ID)
	}
	fmt.Println(r.ID, r.Status, r.Progress.Done, r.Progress.Unit, string(r.Result), err)
	// Output: 1 succeeded 2 tables {"reindexed":2} <nil>
}

type leader struct{}

func (leader) State() feature.State     { return feature.State{Name: "pg1", Joined: true} }
func (leader) LeaderFor() time.Duration { return 10 * time.Second }

type discard struct{}

func (discard) Set(string, ...problem.Problem) {}
func (discard) Clear(string)                   {}

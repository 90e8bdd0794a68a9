package agent

import (
	"bytes"
	"context"
	"fmt"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// countServers returns the write that raises pgha.servers after a server has joined, or nil if none is due. That number
// determines the default of strict mode.
func (a *Agent) countServers(v *election.View) task.Work {
	n := election.CountServers(v)
	if n == v.Policy.Sync.Servers {
		return nil
	}
	kv, _ := a.facts.StoreSnapshot().Get(dcs.KeyConfig)
	next := config.WithServers(kv.Value, n)
	if bytes.Equal(next, kv.Value) {
		return nil // the stored value is not the one in effect
	}
	actor := account.Actor{Credential: "member credentials", From: v.Self.Name, Via: "pgha.servers"}
	return func(ctx context.Context) error {
		res, err := a.store.Apply(ctx, history.Attribute(dcs.ReplaceConfig(kv.ModRevision, next), actor))
		if err != nil {
			return fmt.Errorf("could not write pgha.servers: %w", err)
		}
		if res.Done { // otherwise the next snapshot has the concurrent change
			a.Log.Info("raised pgha.servers because a server has joined", zap.Int("servers", n))
		}
		return nil
	}
}

package setup

import (
	"context"
	"fmt"
	"os"
	"reflect"
	"strings"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/command/consensus"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
)

// settingChanges returns the change that adds the addresses for clients to the settings of the running cluster.
func (d delta) settingChanges() []change {
	values := map[string]any{}
	var keys []string
	for _, s := range []struct{ key, value, stored string }{
		{"vip", d.next.VIP, d.t.settings.Clients.VIP},
		{"dns_name", d.next.DNSName, d.t.settings.Clients.DNSName},
	} {
		if s.value != s.stored {
			values[s.key] = s.value
			keys = append(keys, "pgha."+s.key)
		}
	}
	if len(keys) == 0 {
		return nil
	}
	return []change{{"Set " + strings.Join(keys, ", ") + " in the cluster's settings.", func(ctx context.Context) error {
		if err := patchCluster(ctx, d.t.config, map[string]any{"pgha": values}); err != nil {
			return errhint.With(fmt.Errorf("could not change the cluster's settings: %w", err),
				"the cluster must be running; check it with pghactl list")
		}
		return nil
	}}}
}

// patchCluster is patchSettings for the cluster of the agent whose configuration is c. Unlike withCluster, it finds the
// store as that agent does, because the stored hosts may all have been replaced.
func patchCluster(ctx context.Context, c *config.Config, patch map[string]any) error {
	identity, err := c.Identity()
	if err != nil {
		return err
	}
	store, err := openStore(c)
	if err != nil {
		return err
	}
	defer func() { _ = store.Close() }() // all requests have ended
	agents, err := client.New(client.Options{Scope: c.Scope, Identity: identity})
	if err != nil {
		return err
	}
	defer agents.Close()
	options := admin.Options{Scope: c.Scope, Namespace: c.Namespace, Store: store, Agents: agents}
	return patchSettings(ctx, admin.New(options), patch)
}

// openStore opens the store of the agent whose configuration is c.
func openStore(c *config.Config) (_ dcs.Store, err error) {
	options := consensus.Options{Refused: consensus.LeftStores(c), Installation: c.Pgha.Installation}
	if c.StoreUsesTLS() {
		if options.Identity, err = c.Identity(); err != nil {
			return nil, err
		}
	}
	return consensus.Open(c.CurrentStore(), c.Namespace, c.Scope, options)
}

// patchSettings merges patch into the cluster's settings, with the checks and the audit record of pghactl edit-config.
func patchSettings(ctx context.Context, c *admin.Client, patch map[string]any) error {
	state, err := c.Load(ctx)
	if err != nil {
		return err
	}
	settings, err := admin.ParseConfig(state.Config.Raw)
	if err != nil {
		return err
	}
	before, _ := admin.ParseConfig(state.Config.Raw) // it has just been parsed
	config.MergePatch(settings, patch)
	if reflect.DeepEqual(settings, before) { // another host or an interrupted run has written it
		return nil
	}
	if _, err := c.CheckConfig(ctx, state, settings, true); err != nil {
		return err
	}
	return c.ReplaceConfig(account.WithActor(ctx, account.Local(os.Getenv, "pgha-agent init")), state, settings)
}

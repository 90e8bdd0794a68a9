package ctlcmd

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/pooler"
)

// session is a command's connection to one cluster.
type session struct {
	*app
	*admin.Client
	settings settings
	store    store
	agents   *client.Client

	// names holds the arguments after CLUSTER. members is what they and --role select in a membersCommand.
	names   []string
	members []cluster.Member
}

// action is the work of a command on a cluster that exists. c is its state when the command started.
type action func(ctx context.Context, s *session, c *cluster.State) error

// clusterCommand completes a command that has the argument [CLUSTER].
func (a *app) clusterCommand(run action, cmd *cobra.Command) *cobra.Command {
	cmd.Args = optionalCluster()
	cmd.RunE = func(cmd *cobra.Command, args []string) error { return a.onCluster(cmd.Context(), args, nil, run) }
	return cmd
}

// namedCommand completes a command that has the arguments [CLUSTER] NAME. noun describes the name, such as "a key".
func (a *app) namedCommand(noun string, run action, cmd *cobra.Command) *cobra.Command {
	cmd.Args = argsBetween(1, 2, "an optional cluster name and "+noun)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		last := len(args) - 1
		return a.onCluster(cmd.Context(), args[:last], args[last:], run)
	}
	return cmd
}

// membersCommand completes a command that has the arguments [CLUSTER] [MEMBER…].
func (a *app) membersCommand(run action, cmd *cobra.Command) *cobra.Command {
	cmd.ValidArgsFunction = a.memberArgs
	cmd.RunE = func(cmd *cobra.Command, args []string) error { return a.onMembers(cmd.Context(), args, run) }
	return cmd
}

// onCluster calls run on the cluster in scope, or on the configured one if that is empty.
func (a *app) onCluster(ctx context.Context, scope, names []string, run action) error {
	s, c, err := a.openCluster(ctx, firstArg(scope))
	if err != nil {
		return err
	}
	defer s.close()
	s.names = names
	return run(ctx, s, c)
}

// onMembers calls run with the members that args and --role select, by default all.
func (a *app) onMembers(ctx context.Context, args []string, run action) error {
	s, c, names, err := a.connectMembers(ctx, args)
	if err != nil {
		return err
	}
	defer s.close()
	s.names = names
	if s.members, err = admin.SelectMembers(c, names, a.role); err != nil {
		return err
	}
	return run(ctx, s, c)
}

func (a *app) open(ctx context.Context, s settings) (*session, error) {
	st, err := a.env.openStore(ctx, s)
	if err != nil {
		return nil, withStoreHint(fmt.Errorf("could not open the consensus store: %w", err), s)
	}
	agents, err := newAgentClient(s)
	if err != nil {
		_ = st.Close() // report the first error
		return nil, fmt.Errorf("could not set up the REST API client: %w", err)
	}
	events := &eventPrinter{app: a}
	return &session{app: a, settings: s, store: st, agents: agents, Client: admin.New(admin.Options{
		Checks: admin.Checks{
			Move: pooler.CheckMove, Config: backup.CheckTool, ConfigWarnings: backup.ExpiryWarnings,
			HasPoolers: pooler.Exist,
		},
		Scope: s.scope, Namespace: s.namespace, Store: st, Agents: agents,
		Progress: events.print, Now: a.env.now, Sleep: a.env.sleep,
	})}, nil
}

func (s *session) close() {
	_ = s.store.Close() // does not affect the result of the command
}

// connect opens a session for the named cluster, or for the configured one if name is empty.
func (a *app) connect(ctx context.Context, name string) (*session, error) {
	st, err := a.global.resolveCluster(a.env, name)
	if err != nil {
		return nil, err
	}
	return a.open(ctx, st)
}

// openCluster is like connect, but also loads the cluster, which must exist.
func (a *app) openCluster(ctx context.Context, name string) (*session, *cluster.State, error) {
	s, err := a.connect(ctx, name)
	if err != nil {
		return nil, nil, err
	}
	c, err := s.Load(ctx)
	if err != nil {
		s.close()
		return nil, nil, a.withLoadHint(ctx, err, s.settings)
	}
	return s, c, nil
}

// load is like openCluster for commands that only read the consensus store.
func (a *app) load(ctx context.Context, name string) (*cluster.State, error) {
	s, c, err := a.openCluster(ctx, name)
	if err == nil {
		s.close()
	}
	return c, err
}

// withLoadHint is like withStoreHint, but also recognizes a member's name that was given in place of the cluster's, and
// a configured cluster that has not been bootstrapped yet.
func (a *app) withLoadHint(ctx context.Context, err error, s settings) error {
	if !errors.Is(err, admin.ErrNoCluster) || s.configuredScope == "" || !a.env.ui.policy().explainMissingCluster {
		return withStoreHint(err, s)
	}
	if s.scope == s.configuredScope {
		return errhint.With(err, "if the agents were just started, wait a few seconds; if not, check that they run, "+
			"and check the cluster name and the namespace (%s)", s.origin())
	}
	c, loadErr := a.load(ctx, s.configuredScope)
	switch {
	case loadErr != nil:
		return withStoreHint(err, s)
	case hasMember(c, s.scope):
		return errhint.With(err, "%s is a member of cluster %s, but this argument is the name of a cluster\n"+
			"to promote the member, run: pghactl switchover --candidate %[1]s\n"+
			"to retire it, stop its agent; pghactl remove deletes a whole cluster", s.scope, c.Scope)
	}
	return errhint.With(err, "the configured cluster is %s, and it has no member %s either; its members are: %s",
		c.Scope, s.scope, cluster.JoinNames(c.Members))
}

// withStoreHint attaches a hint that names the settings to check after a failure to read the consensus store.
func withStoreHint(err error, s settings) error {
	const withoutStore = "to query the agents without the consensus store, run: pghactl why --agent HOST:PORT"
	switch {
	case errors.Is(err, admin.ErrNoCluster):
		return errhint.With(err, "check the cluster name and the namespace (%s)", s.origin())
	case len(s.agents) > 0:
		return errhint.With(err, "check the address, PGHA_CTL_USERNAME, PGHA_CTL_PASSWORD and PGHA_CTL_CACERT")
	case s.kubernetes != nil:
		command := "kubectl get lease " + s.scope
		if s.kubernetes.Namespace != "" {
			command += " --namespace " + s.kubernetes.Namespace
		}
		if s.kubernetes.Context != "" {
			command += " --context " + s.kubernetes.Context
		}
		return errhint.With(err, "check that this works: %s\n"+withoutStore, command)
	case s.zookeeper != nil:
		return errhint.With(err, "check that ZooKeeper is reachable at %s (%s)\n"+withoutStore,
			strings.Join(s.zookeeper.Hosts, ", "), s.origin())
	case errors.Is(err, dcs.ErrAuth):
		return errhint.With(err, "check etcd3.username and etcd3.password (%s)", s.origin())
	case s.etcdIdentity.Required(): // it overrides the scheme of the endpoints
		return errhint.With(err, "check that etcd is reachable at %s (%s)\n"+withoutStore+
			"\nif most of its hosts are permanently lost, run pgha-agent recover on the remaining server",
			strings.ReplaceAll(strings.Join(s.etcd.Endpoints(), ", "), "http://", "https://"), s.origin())
	}
	return errhint.With(err, "check that etcd is reachable at %s (%s), or use -d HOST:PORT\n"+withoutStore,
		strings.Join(s.etcd.Endpoints(), ", "), s.origin())
}

// connectMembers opens a session for the arguments "[CLUSTER] [MEMBER…]" and returns the member names. The first
// argument is the cluster, unless the configured cluster has a member of that name. With --scope, all are members.
func (a *app) connectMembers(ctx context.Context, args []string) (*session, *cluster.State, []string, error) {
	base, err := a.global.resolve(a.env, "")
	if err != nil {
		return nil, nil, nil, err
	}
	onlyMembers := len(args) == 0 || a.global.scope != ""
	if base.scope != "" && (onlyMembers || args[0] != base.scope) {
		s, c, err := a.openCluster(ctx, "")
		switch {
		case err == nil && (onlyMembers || hasMember(c, args[0])):
			return s, c, a.dropUnknownMembers(c, args), nil
		case err == nil:
			s.close()
		case onlyMembers:
			return nil, nil, nil, err
		}
	}
	s, c, err := a.openCluster(ctx, firstArg(args))
	if err != nil {
		return nil, nil, nil, err
	}
	return s, c, a.dropUnknownMembers(c, args[1:]), nil
}

// dropUnknownMembers removes unknown names if the policy permits it and at least one name is valid.
func (a *app) dropUnknownMembers(c *cluster.State, names []string) []string {
	unknown := func(name string) bool { return !hasMember(c, name) }
	known := slices.DeleteFunc(slices.Clone(names), unknown)
	if a.env.ui.policy().ignoreUnknownMembers && len(known) > 0 {
		return known
	}
	return names
}

// withConfigFile returns an app that takes its settings only from file, ignoring the environment and most flags.
func (a *app) withConfigFile(file string) *app {
	e := *a.env
	e.environ = nil
	return &app{env: &e, global: globalFlags{configFile: file, insecure: a.global.insecure}, output: a.output}
}

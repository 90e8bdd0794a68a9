package ctlcmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/dcs"
)

type listOptions struct {
	extended  bool
	timestamp bool
	tree      bool
	format    string // value of -f
	watch     watchOptions
	agents    []string // value of --agent
}

func newListCmd(a *app) *cobra.Command {
	var opt listOptions
	cmd := &cobra.Command{
		Use:        "list [CLUSTER…]",
		Aliases:    []string{"ls"},
		SuggestFor: []string{"status", "members"},
		Short:      "Show the status of a cluster's members",
		Long: `Show the role, state, timeline and replication lag of each member of one or more clusters. Lag is
measured in bytes from the leader's last published WAL position.

The first lines state whether the cluster accepts writes. A member whose agent does not respond is
shown as "not responding", and one that has left the consensus store as "missing". etcd's members,
if any, follow the table, and then the incidents, each with its cause, its effect and the next step.
pghactl why and -o json also show their symptoms. Hints about the setup are only counted; -e and
pghactl doctor show them.

If the store is unavailable, the status comes from the agents and the exit status is 1. This needs
an agent's configuration file (-c), or --agent. Set NO_COLOR to turn off color on a terminal.`,
		Example: `  pghactl list
  pghactl list mycluster -o json
  pghactl list --watch 1
  pghactl list mycluster --agent 10.0.0.1:8008`,
	}
	cmd.Flags().BoolVarP(&opt.timestamp, "timestamp", "t", false, "print the current time before the table")
	cmd.Flags().StringSliceVar(&opt.agents, "agent", nil, "agents to query if the store is unavailable (HOST:PORT)")
	return a.withListAction(&opt, cmd)
}

// withListAction adds the flags and the action that list and topology share.
func (a *app) withListAction(opt *listOptions, cmd *cobra.Command) *cobra.Command {
	cmd.RunE = func(cmd *cobra.Command, args []string) error { return a.runList(cmd.Context(), args, *opt) }
	cmd.Flags().BoolVarP(&opt.extended, "extended", "e", false, "also show versions, tags, scheduled restarts and hints")
	addFormatFlag(cmd, &opt.format)
	opt.watch.add(cmd)
	return cmd
}

func (a *app) runList(ctx context.Context, clusters []string, opt listOptions) error {
	opt.format = a.compatFormat(opt.format)
	if len(clusters) == 0 {
		clusters = []string{""}
	}
	return a.repeat(ctx, opt.watch, func(ctx context.Context, w io.Writer) (err error) {
		views := make([]*cluster.View, len(clusters))
		for i, name := range clusters {
			if views[i], err = a.loadView(ctx, name, opt); err != nil {
				return err
			}
		}
		if opt.timestamp && !a.structured() {
			fmt.Fprintln(w, a.env.now().UTC().Format("2006-01-02 15:04:05"))
		}
		if err := a.printViews(a.env.colored(w), views, opt); err != nil {
			return err
		}
		if slices.ContainsFunc(views, func(v *cluster.View) bool { return v.FromAgents }) {
			return errors.New(
				"could not read the cluster from the consensus store; the status above comes from the agents",
			)
		}
		return nil
	})
}

// loadView loads the status of a cluster. Except for patronictl's formats, it also queries the agents.
func (a *app) loadView(ctx context.Context, name string, opt listOptions) (*cluster.View, error) {
	s, err := a.connect(ctx, name)
	if err != nil {
		return nil, err
	}
	defer s.close()
	var v *cluster.View
	if opt.format == "" {
		v, err = s.Observe(ctx, s.settings.fallbackAgents(opt.agents)...)
	} else if c, loadErr := s.Load(ctx); loadErr == nil {
		v = s.Status(c)
	} else {
		err = loadErr
	}
	switch {
	case errors.Is(err, admin.ErrNoCluster) && a.env.ui.policy().missingClusterIsEmpty:
		return s.Status(cluster.Decode(dcs.Snapshot{}, s.settings.scope)), nil
	case err != nil:
		return nil, a.withLoadHint(ctx, err, s.settings)
	case opt.extended && opt.format == "":
		s.AddVersions(ctx, v)
	}
	return v, nil
}

// fallbackAgents returns the agents to query if the store is unavailable. The agent of the configuration file counts
// only for its own cluster.
func (s settings) fallbackAgents(given []string) []string {
	if len(given) > 0 || s.localAPI == "" || s.scope != s.configuredScope {
		return given
	}
	return []string{s.localAPI}
}

func (a *app) printViews(w io.Writer, views []*cluster.View, opt listOptions) error {
	switch {
	case opt.format != "":
		return printCompat(w, views, opt)
	case a.structured():
		return encode(w, a.output, struct {
			Clusters []*cluster.View `json:"clusters"`
		}{views})
	}
	for i, v := range views {
		if i > 0 {
			fmt.Fprintln(w)
		}
		printCluster(w, v, opt)
	}
	return nil
}

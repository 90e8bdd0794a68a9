package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/cluster"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/restapi"
)

// demotion are the flags of demote-cluster: the section that it writes.
type demotion struct {
	host, slot, restore string
	port                int
	promote             string // the configuration file of the cluster that takes the writes
	giveUp              bool
	force               bool
	limit               time.Duration
}

func newDemoteClusterCmd(a *app) *cobra.Command {
	var opt demotion
	cmd := &cobra.Command{
		Use:   "demote-cluster [CLUSTER]",
		Short: "Make a cluster a standby cluster of another one",
		Long: `Write standby_cluster into the configuration: the primary is shut down cleanly and follows the other
cluster, and nobody here takes writes any more.

The other one must be a copy of this cluster. If it cannot be followed, or lacks anything that was written
here, this cluster stays as it was; unless you allow it to give that up.

With --restore-command and no --host the two know each other by their archives alone. This cluster stays
as it was unless its archive gets everything. Promote the other one when it has replayed that.

With --promote the other one is a standby cluster of this one, and takes the writes as soon as it has
everything: a switchover between two sites, in which nothing is lost. Interrupted, the same command goes on
from where it was.`,
		Example: `  pghactl demote-cluster main --host 10.9.0.1,10.9.0.2
  pghactl demote-cluster main --promote /etc/pgha/dr.yml`,
		Args: optionalCluster(),
		RunE: func(cmd *cobra.Command, args []string) error {
			if opt.promote != "" {
				return a.switchSites(cmd.Context(), firstArg(args), opt)
			}
			return a.demoteCluster(cmd.Context(), firstArg(args), opt)
		},
	}
	f := cmd.Flags()
	f.StringVar(&opt.host, "host", "", "where the other cluster is: an address of its leader, or those of its members with commas")
	f.IntVar(&opt.port, "port", 5432, "its port")
	f.StringVar(&opt.slot, "primary-slot-name", "", "replication slot to use there")
	f.StringVar(&opt.restore, "restore-command", "", "command that brings WAL from its archive")
	f.StringVar(&opt.promote, "promote", "", "promote the other cluster, of which this is a configuration file")
	f.BoolVar(&opt.giveUp, "give-up-commits", false, "lose what was written here and the other cluster lacks, after the loss of a site")
	addForce(cmd, &opt.force)
	f.DurationVar(&opt.limit, "wait-timeout", 2*time.Minute, "give up waiting after this long")
	return cmd
}

// demotedView is the result of demote-cluster (documented output).
type demotedView struct {
	Cluster string `json:"cluster"`
	Leader  string `json:"leader"`
	Follows string `json:"follows"`
	// End is where the WAL ends that the other cluster gets by the archive.
	End string `json:"end_lsn,omitempty"`
}

func (a *app) demoteCluster(ctx context.Context, name string, opt demotion) error {
	if opt.host == "" && (opt.restore == "" || opt.giveUp) { // pg_rewind needs a server
		return withHint(usagef("which cluster is it to follow?"), "say where that one is: --host; --restore-command will do unless commits are given up")
	}
	s, c, err := a.openCluster(ctx, name)
	if err != nil {
		return err
	}
	defer s.close()
	if c.Config.StandbyCluster {
		return fmt.Errorf("cluster %s is a standby cluster already", c.Scope)
	}
	ask := newAsker(a.env, opt.force)
	question := fmt.Sprintf("Make cluster %s a standby cluster, in which nobody can write, of the one at %s?", c.Scope, cmp.Or(opt.host, "the archive"))
	if err := ask.confirm(ask.words(question, "Are you sure you want to demote %s cluster?", c.Scope)); err != nil {
		return err
	}
	if err := s.demote(ctx, c, opt); err != nil {
		return err
	}
	leader, err := s.awaitDemoted(ctx, c, opt.limit)
	if err != nil {
		return err
	}
	view := demotedView{Cluster: c.Scope, Leader: leader, Follows: opt.host}
	if opt.host == "" {
		return a.demotedToArchive(ctx, s, c, view)
	}
	return a.result(view, "Success: cluster %s is a standby cluster, and %s leads it", c.Scope, leader)
}

// demotedToArchive says how far the other cluster must come. Only the primary that stepped down has seen to it that the archive has so much.
func (a *app) demotedToArchive(ctx context.Context, s *session, before *cluster.State, view demotedView) error {
	now, err := s.load(ctx)
	if err != nil {
		return err
	}
	lead, _ := now.LeadingMember()
	if lead.Name != before.Leader.Name || lead.Received() == 0 {
		return withHint(fmt.Errorf("cluster %s is a standby cluster, but %s was lost on the way, and the archive may lack its last commits", now.Scope, cmp.Or(before.Leader.Name, "its primary")),
			"do not promote the other cluster. Take the writes back: pghactl promote-cluster %s. Try again when the lost member is back, which archives what it has left", now.Scope)
	}
	view.Follows, view.End = "archive", lead.Received().String()
	return a.result(view, "Success: cluster %s is a standby cluster, and %s leads it. Promote the other one when it has replayed to %s", view.Cluster, view.Leader, view.End)
}

// demote writes the section.
func (s *session) demote(ctx context.Context, c *cluster.State, opt demotion) error {
	section := map[string]any{}
	if opt.host != "" {
		section["host"], section["port"] = opt.host, opt.port
	}
	for key, value := range map[string]string{"primary_slot_name": opt.slot, "restore_command": opt.restore} {
		if value != "" {
			section[key] = value
		}
	}
	if opt.giveUp {
		newest := election.Timeline(0)
		for _, m := range c.Members {
			newest = max(newest, m.Timeline, m.DownTimeline)
		}
		section["gives_up_timeline"] = newest
	}
	return s.patchConfig(ctx, c, map[string]any{"standby_cluster": section})
}

// awaitDemoted waits until the leader is a standby. Before that it may write, or lead on.
func (s *session) awaitDemoted(ctx context.Context, c *cluster.State, limit time.Duration) (leader string, err error) {
	err = s.waitFor(ctx, limit, func(ctx context.Context) (string, bool, error) {
		now, err := s.load(ctx)
		if err != nil {
			return "", false, err
		}
		lead, _ := now.LeadingMember()
		leader = lead.Name
		if !now.Config.StandbyCluster {
			return "", true, s.whyLedOn(ctx, c)
		}
		return "the server of " + leader + " is still to become a standby", lead.Role == restapi.RoleStandbyLeader && lead.State == election.StateRunning, nil
	})
	if errors.Is(err, errTimedOut) {
		return "", withHint(fmt.Errorf("the change is written, but waiting for the standby: %w", err), "see what the leader does: pghactl why %s; to take it back: pghactl promote-cluster %s", c.Scope, c.Scope)
	}
	return leader, err
}

// whyLedOn is the reason for which a leader has taken the section out again.
func (s *session) whyLedOn(ctx context.Context, c *cluster.State) error {
	lead, _ := c.LeadingMember() // who was asked; in a synchronous cluster another one may lead by now
	why := "standby_cluster is gone from the configuration again"
	var doc restapi.WhyDocument
	if s.askJSON(ctx, lead, "/pgha/why", &doc) == nil {
		for _, d := range doc.Decisions {
			if d.Rule == "remote.stay_primary" {
				why = d.Reason
			}
		}
	}
	return withHint(fmt.Errorf("%s; cluster %s leads on", why, c.Scope), "see: pghactl why %s", c.Scope)
}

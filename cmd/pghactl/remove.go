package main

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/cluster"
	"github.com/pgha/pgha/internal/dcs"
)

const removePhrase = "Yes I am aware"

func newRemoveCmd(a *app) *cobra.Command {
	var force bool
	var leader, format string
	cmd := &cobra.Command{
		Use:   "remove CLUSTER",
		Short: "Delete a cluster's keys from the consensus store",
		Long: `Delete everything the consensus store holds about a cluster. No data of PostgreSQL is touched, but agents that
still run see an empty store: stop them first, or they write their keys again.

It asks three times. In a script, --force takes the place of the questions; if there is a leader it must
be named with --leader.`,
		Example: `  pghactl remove demo
  pghactl remove demo --force`,
		Args: argsBetween(1, 1, "exactly one cluster name"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.runRemove(cmd.Context(), args[0], force, leader, format)
		},
	}
	addForce(cmd, &force)
	addFormatFlag(cmd, &format)
	cmd.Flags().StringVar(&leader, "leader", "", "with --force: the leader, if there is one")
	return cmd
}

func (a *app) runRemove(ctx context.Context, name string, force bool, leader, format string) error {
	format, err := checkFormat(format)
	if err != nil {
		return err
	}
	s, c, err := a.openCluster(ctx, name)
	if errors.Is(err, errNoCluster) && a.env.patronictl { // playbooks remove what may be there
		a.env.say("%s", err)
		return nil
	}
	if err != nil {
		return err
	}
	defer s.close()
	if group := citusGroup(c); group != "" {
		return withHint(fmt.Errorf("%s is a Citus cluster: group %s has keys of its own, and pgha sees neither its members nor its leader", c.Scope, group),
			"use patronictl remove with --group")
	}
	if v := cluster.ViewOf(c, s.settings.namespace); format != "" { // row L-21
		err = printCompat(a.env.stdout, []*cluster.View{v}, listOptions{format: format})
	} else {
		err = a.show(a.env.stderr, v)
	}
	if err != nil {
		return err
	}
	a.env.say("\nAll keys under %s will be deleted. PostgreSQL's data stays.", s.settings.basePath())
	if err := a.confirmRemove(c, force, leader); err != nil {
		return err
	}
	n, err := s.deleteAll(ctx, c)
	if err != nil {
		return err
	}
	return a.result(struct {
		Cluster string `json:"cluster"`
		Keys    int    `json:"keys_deleted"`
	}{c.Scope, n}, "Success: %d keys of cluster %s deleted", n, c.Scope)
}

// citusGroup is the number of a Citus group whose keys lie under the cluster's; empty: there is none.
func citusGroup(c *cluster.State) string {
	for _, kv := range c.Snapshot.KVs {
		if group, _, below := strings.Cut(kv.Key, "/"); below && group != "" && strings.Trim(group, "0123456789") == "" {
			return group
		}
	}
	return ""
}

func (a *app) confirmRemove(c *cluster.State, force bool, leader string) error {
	if force {
		if c.Leader.Present && leader != c.Leader.Name {
			return withHint(fmt.Errorf("cluster %s has a leader, %s", c.Scope, c.Leader.Name),
				"stop its agents first, or name the leader too: --leader %s", c.Leader.Name)
		}
		return nil
	}
	if !newAsker(a.env, false).canAsk() {
		return withHint(fmt.Errorf("standard input is not a terminal, so nobody can confirm"), "in a script add --force, and --leader if there is a leader")
	}
	ask := newAsker(a.env, false)
	expect := []struct{ question, answer string }{ // scripts answer to these words
		{"Please confirm the cluster name to remove", c.Scope},
		{fmt.Sprintf("You are about to remove all information in DCS for %s, please type: %q", c.Scope, removePhrase), removePhrase},
	}
	if c.Leader.Present {
		expect = append(expect, struct{ question, answer string }{"This cluster currently is healthy. Please specify the leader name to continue", c.Leader.Name})
	}
	for _, e := range expect {
		got, err := ask.line(e.question, "")
		if err != nil {
			return err
		}
		if got != e.answer {
			return fmt.Errorf("the answer %q is not %q: %w", got, e.answer, errAborted)
		}
	}
	return nil
}

// deleteBatch keeps a transaction below the store's limit of operations.
const deleteBatch = 100

// deleteAll deletes the keys that were shown. The first transaction compares the leader key, so that
// a cluster that changed hands meanwhile is left alone.
func (s *session) deleteAll(ctx context.Context, c *cluster.State) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, 6*loadTimeout)
	defer cancel()
	kvs := c.Snapshot.KVs
	sameLeader := []dcs.Cmp{{Key: dcs.KeyLeader, Kind: dcs.CmpModRevision, Revision: c.Leader.ModRevision}}
	for start := 0; start < len(kvs); start += deleteBatch {
		txn := dcs.Txn{If: sameLeader}
		for _, kv := range kvs[start:min(start+deleteBatch, len(kvs))] {
			txn.Then = append(txn.Then, dcs.Op{Key: kv.Key, Delete: true})
		}
		res, err := s.store.Apply(ctx, txn)
		if err != nil {
			return start, fmt.Errorf("delete the keys of %s: %w", c.Scope, err)
		}
		if !res.Done {
			return start, withHint(fmt.Errorf("the leader of cluster %s changed meanwhile; nothing was deleted", c.Scope), "look again: pghactl list %s", c.Scope)
		}
		sameLeader = nil
	}
	return len(kvs), nil
}

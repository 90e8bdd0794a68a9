package ctlcmd

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin/cluster"
)

// completeWith registers a fixed list of shell completions for a flag.
func completeWith(cmd *cobra.Command, flag string, words ...string) {
	// This fails only if the flag does not exist or already has a completion function.
	_ = cmd.RegisterFlagCompletionFunc(flag, cobra.FixedCompletions(words, cobra.ShellCompDirectiveNoFileComp))
}

// completionTimeout limits the lookup of member names, so that an unreachable store does not hang the shell.
const completionTimeout = 2 * time.Second

// completeMembers registers member names as the shell completions for a flag.
func (a *app) completeMembers(cmd *cobra.Command, flag string) {
	_ = cmd.RegisterFlagCompletionFunc(flag, a.memberArgs)
}

// memberArgs completes positional arguments with member names.
func (a *app) memberArgs(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
	return a.memberCompletions(cmd.Context(), firstArg(args)), cobra.ShellCompDirectiveNoFileComp
}

func (a *app) memberCompletions(ctx context.Context, first string) []string {
	if ctx == nil {
		ctx = context.Background()
	}
	ctx, cancel := context.WithTimeout(ctx, completionTimeout)
	defer cancel()
	if c, err := a.load(ctx, ""); err == nil && (first == "" || first == c.Scope || hasMember(c, first)) {
		return describeMembers(c)
	}
	if first == "" {
		return nil
	}
	c, err := a.load(ctx, first)
	if err != nil {
		return nil
	}
	return describeMembers(c)
}

func hasMember(c *cluster.State, name string) bool {
	_, ok := c.Find(name)
	return ok
}

func describeMembers(c *cluster.State) []string {
	var out []string
	for _, m := range c.Members {
		out = append(out, fmt.Sprintf("%s\t%s, %s", m.Name, titleRole(c.DisplayRole(m)), c.DisplayState(m)))
	}
	return out
}

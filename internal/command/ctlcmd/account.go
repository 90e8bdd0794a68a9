package ctlcmd

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/accounts"
)

func newAccountCmd(a *app) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "account",
		Short: "Manage the named accounts of the REST API and the web UI",
		Long: `Manage the named accounts of the REST API and the web UI. They are stored in the cluster, and are
not PostgreSQL roles. Each account has one role:

  viewer         reads status, settings, history and metrics
  operator       also switches over, restarts, reloads, pauses and backs up
  administrator  does everything, and can run commands on the members`,
		Example: `  pghactl account add alice --role operator
  pghactl account list`,
	}
	cmd.AddCommand(
		a.clusterCommand(listAccounts, &cobra.Command{
			Use: "list [CLUSTER]", Short: "List the accounts",
			Long:    "List the named accounts. The account in restapi.authentication is not among them.",
			Example: "  pghactl account list -o json",
		}),
		a.withAccountAction(accounts.Add, &cobra.Command{
			Short:   "Add an account",
			Long:    "Add an account. Without --password-file, a password is generated and printed once.",
			Example: "  pghactl account add alice --role operator",
		}),
		a.withAccountAction(accounts.SetRole, &cobra.Command{
			Short:   "Change the role of an account",
			Long:    "Change the role of an account. The change also applies to its sessions in the web UI.",
			Example: "  pghactl account set-role alice --role viewer",
		}),
		a.withAccountAction(accounts.SetPassword, &cobra.Command{
			Short:   "Replace the password of an account",
			Long:    "Replace the password of an account, and end its sessions in the web UI.",
			Example: "  pghactl account set-password alice --password-file new-password.txt",
		}),
		a.withAccountAction(accounts.Remove, &cobra.Command{
			Short:   "Remove an account",
			Long:    "Remove an account, and end its sessions in the web UI.",
			Example: "  pghactl account remove alice",
		}),
	)
	return cmd
}

// accountOptions describes a command that changes an account.
type accountOptions struct {
	action     accounts.Action
	role, file string
}

// withAccountAction adds the arguments, the flags and the action of a command that changes an account.
func (a *app) withAccountAction(action accounts.Action, cmd *cobra.Command) *cobra.Command {
	opt := &accountOptions{action: action}
	cmd.Use = string(action) + " [CLUSTER] NAME"
	if action == accounts.Add || action == accounts.SetRole {
		cmd.Flags().StringVar(&opt.role, "role", "", "viewer, operator or administrator (required)")
		completeWith(cmd, "role", "viewer", "operator", "administrator")
	}
	if action == accounts.Add || action == accounts.SetPassword {
		cmd.Flags().StringVar(&opt.file, "password-file", "", "read the password from this file, or - for standard input")
	}
	if opt.question() != "" {
		a.withForce(cmd)
	}
	return a.namedCommand("a name", opt.run, cmd)
}

// question returns the start of the prompt, or "" if the change needs no confirmation.
func (opt *accountOptions) question() string {
	questions := map[accounts.Action]string{accounts.Remove: "Remove", accounts.SetPassword: "Replace the password of"}
	return questions[opt.action]
}

func (opt *accountOptions) run(ctx context.Context, s *session, c *cluster.State) (err error) {
	req := accounts.Request{Action: opt.action, Name: s.names[0], Role: account.Role(opt.role)}
	if req.Password, err = s.readPasswordFile(opt.file); err != nil {
		return err
	}
	m, _, err := findAccounts(ctx, s, c)
	if err == nil && opt.question() != "" {
		err = s.confirm(opt.question() + " account " + req.Name + " in cluster " + c.Scope + "?")
	}
	if err != nil {
		return err
	}
	info, err := feature.Call[accounts.Info](ctx, s.agents, http.MethodPost, client.To(m.Member), accounts.ChangePath, req)
	switch {
	case err != nil:
		return err
	case req.Action == accounts.Remove:
		return s.result(info, "Success: removed account %s", info.Name)
	case req.Action == accounts.SetPassword:
		return s.result(info, "Success: replaced the password of account %s%s", info.Name,
			prefixed("\nPassword (shown only now): ", info.Password))
	}
	return s.result(info, "Success: account %s has the role %s%s", info.Name, info.Role,
		prefixed("\nPassword (shown only now): ", info.Password))
}

// findAccounts returns the first member that lists the accounts, and its list.
func findAccounts(ctx context.Context, s *session, c *cluster.State) (cluster.Member, []accounts.Info, error) {
	err := errhint.With(errors.New("no member runs pgha"), "start an agent")
	for _, m := range admin.LeaderFirst(c) {
		if !m.IsPgha() {
			continue
		}
		var list []accounts.Info
		list, err = feature.Call[[]accounts.Info](ctx, s.agents, http.MethodGet, client.To(m.Member), accounts.ListPath, nil)
		if err == nil {
			return m, list, nil
		}
	}
	return cluster.Member{}, nil, fmt.Errorf("could not read the accounts of cluster %s: %w", c.Scope, err)
}

func listAccounts(ctx context.Context, s *session, c *cluster.State) error {
	_, list, err := findAccounts(ctx, s, c)
	if err != nil {
		return err
	}
	if s.structured() || len(list) == 0 {
		return s.result(map[string]any{"cluster": c.Scope, "accounts": list}, "Cluster %s has no named accounts", c.Scope)
	}
	t := table{cols: []column{{title: "Account", wrap: true}, {title: "Role"}, {title: "Password set (UTC)"}}}
	for _, info := range list {
		t.rows = append(t.rows, []string{info.Name, string(info.Role), info.PasswordChanged.Format(time.DateTime)})
	}
	t.render(s.env.stdout)
	return nil
}

package setup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/safetext"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature/accounts"
	"github.com/pgha/pgha/internal/feature/tokenrotation"
	"github.com/pgha/pgha/internal/hostfile"
)

// rotation is one run of "pgha-agent rotate-token"; see package tokenrotation.
type rotation struct {
	host     *hostfile.Host // with the present facts
	settings config.Dynamic
	flags    Options
	console  Console
	next     string // the new secret
	// members are those of the confirmed plan. No other address gets the secret.
	members  []admin.MemberInfo
	witness  admin.MemberInfo // the zero value if there is none
	warnings []string
}

// RotateToken replaces the token of a running cluster and everything that derives from it, and prints the new one. Of
// o, it uses Force and Format.
func RotateToken(ctx context.Context, o Options, console Console) error {
	o.Config = hostfile.DefaultConfig
	if err := o.validate(); err != nil {
		return err
	}
	if err := checkNoMigration(); err != nil { // its unit would still accept the old token
		return err
	}
	r := &rotation{flags: o, console: console, next: hostfile.NewSecret()}
	if err := r.reload(); err != nil {
		return err
	}
	if err := checkNoSecondSite(r.host, r.settings); err != nil {
		return err
	}
	if err := r.findMembers(ctx); err != nil {
		return err
	}
	if err := r.showPlan(ctx); err != nil {
		return err
	}
	if err := o.confirm(console); err != nil {
		return err
	}
	if err := r.run(ctx); err != nil {
		return errhint.With(fmt.Errorf("the rotation is incomplete: %w", err),
			"fix the cause, and repeat the command on any member")
	}
	return r.printResult()
}

// reload reads the host again, because each step changes its secrets.
func (r *rotation) reload() error {
	h, _, err := loadServer(r.flags.Config, tokenrotation.ManualHint)
	if err != nil {
		return err
	}
	member, err := observeMember(h)
	if err != nil {
		return err
	}
	r.host = member.present(h)
	r.settings = member.settings
	return nil
}

// findMembers sets the members, and the witness, which has no agent.
func (r *rotation) findMembers(ctx context.Context) error {
	return withCluster(r.host, func(c *admin.Client, _ dcs.Store) error {
		membership, err := readMembership(ctx, c)
		if err != nil {
			return err
		}
		if r.host.HasExternalEtcd() {
			membership.Members = onlyAgents(membership.Members)
		}
		for _, m := range membership.Members {
			if isWitnessMember(m) {
				r.witness = m
			} else {
				r.members = append(r.members, m)
			}
		}
		if r.witness.Name != "" && !r.witness.EtcdResponding {
			return errhint.With(fmt.Errorf("the witness %s does not respond; nothing was changed", r.witness.Name),
				"start its pgha-etcd; after an interrupted rotation, run pgha-agent init --token - --join --witness\n"+
					"there, with the token that pgha-agent init prints here")
		}
		if err := checkComplete(membership.Members); err != nil {
			return err
		}
		document, err := call[api.ClusterDocument](ctx, r.host, requestTimeout, r.host.Address, "/cluster", nil)
		if err != nil {
			return fmt.Errorf("could not read the tags of the members: %w", err)
		}
		return checkNoDelay(document.Members)
	})
}

// checkComplete refuses a cluster in which a member would be left with the old secret.
func checkComplete(members []admin.MemberInfo) error {
	voters := 0
	for _, m := range members {
		hasAgent := m.Responds() && hostfile.IsHost(m.Host)
		if !hasAgent && !isWitnessMember(m) || m.Etcd != "" && !m.EtcdResponding {
			return errhint.With(
				fmt.Errorf("member %s does not respond, and could not return later; nothing was changed", m.Name),
				"start its pgha-agent and pgha-etcd, or remove it: pghactl member remove %s", m.Name)
		}
		if m.Etcd != "" && m.Etcd != "learner" {
			voters++
		}
	}
	if voters == 2 {
		return errhint.With(
			errors.New("etcd must restart to load a CA, and two voters would lose their majority; nothing was changed"),
			"add a third host with pgha-agent init --join")
	}
	return nil
}

func (r *rotation) showPlan(ctx context.Context) error {
	replies := make([]tokenrotation.Reply, len(r.members))
	if err := r.send(ctx, tokenrotation.Request{Step: tokenrotation.Check}, replies, map[int]bool{}); err != nil {
		return fmt.Errorf("could not begin the rotation; nothing was changed: %w", err)
	}
	i := slices.IndexFunc(replies, func(reply tokenrotation.Reply) bool { return reply.Primary })
	if i < 0 {
		return errhint.With(errors.New("the cluster has no writable primary; nothing was changed"), "check pghactl list")
	}
	infos, err := call[[]accounts.Info](ctx, r.host, requestTimeout, r.members[i].Host, accounts.ListPath, nil)
	if err != nil {
		return fmt.Errorf("could not list the accounts of the REST API: %w", err)
	}
	var names []string
	for _, a := range infos {
		names = append(names, fmt.Sprintf("%s (%s)", a.Name, a.Role))
	}
	line := func(format string, args ...any) { fmt.Fprintf(r.console.Err, format+"\n", args...) }
	line(`After a leak, first close the ports to all but the members: see "After a leak" in ` +
		`/usr/share/doc/pgha/docs/how-to/tls.md.`)
	line("Plan:\n  End all unfinished logins, and the sessions of superusers except local ones of postgres.")
	line("  Send a new secret to these members. Check that each is yours:")
	for _, m := range r.members {
		line("    %s  %s", safetext.Line(m.Name), hostfile.HostPort(m.Host, hostfile.RESTPort))
	}
	if r.witness.Name != "" {
		line("  Print a command that you must run on %s, and wait for it.", safetext.Line(r.witness.Name))
	}
	line("  Replace the certificates. Each etcd member restarts twice, and PostgreSQL keeps running.")
	line("  Replace the passwords of pgha's roles and of the REST API, and end their sessions.")
	if r.host.Adopted == "" {
		line("  Replace the password of the role admin. Applications that use this role need the new one.")
	}
	kept := func(text string, list []string) {
		if len(list) > 0 {
			r.warnings = append(r.warnings, text+":\n"+safetext.Line(strings.Join(list, ", ")))
		}
	}
	kept("These roles have access to the new secret or all data. Drop any that is not yours", replies[i].Privileged)
	kept("These roles can log in too, and grants may give them all data. Drop any that is not yours", replies[i].Logins)
	kept("These accounts of the REST API remain valid. Remove any that is not yours", names)
	kept("The old token could read the passwords of these roles. Use pghactl rotate-password", replies[i].Generated)
	if len(r.host.BackupOptions) > 0 {
		r.warnings = append(r.warnings, "The old token contains the credentials or the passphrase of the backups, "+
			"which remain valid.\nSee \"After a leak\" in /usr/share/doc/pgha/docs/how-to/tls.md.")
	}
	r.printWarnings()
	return nil
}

func (r *rotation) printWarnings() {
	for _, w := range r.warnings {
		fmt.Fprintf(r.console.Err, "Warning: %s\n", strings.ReplaceAll(w, "\n", "\n         "))
	}
}

func (r *rotation) printResult() error {
	if r.flags.Format == "json" {
		encoder := json.NewEncoder(r.console.Out)
		encoder.SetIndent("", "  ")
		return encoder.Encode(map[string]any{
			"token": r.host.Token(), "admin_password": r.host.AdminPassword(), "ca_file": r.host.CAFile(),
			"warnings": append([]string{}, r.warnings...),
		})
	}
	r.printWarnings()
	out := step("The old token no longer works. Replace your copy with this one, and keep it secret:", r.host.Token())
	if password := r.host.AdminPassword(); password != "" {
		out += "\nThe role admin has a new password:\n\n    user=admin password=" + password + "\n"
	}
	_, err := fmt.Fprintf(r.console.Out, "%s\nGive the clients the new %s. Their old copy still works, but a holder of the "+
		"old\ntoken can pose as the server to them.\n", out, r.host.CAFile())
	return err
}

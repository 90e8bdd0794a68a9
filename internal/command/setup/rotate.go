package setup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/safetext"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/accounts"
	"github.com/pgha/pgha/internal/feature/tokenrotation"
	"github.com/pgha/pgha/internal/restapi/client"
)

const (
	// stepTimeout covers the restarts of all etcd members, one after the other.
	stepTimeout  = 3 * time.Minute
	stepInterval = time.Second
)

// rotation is one run of "pgha-agent rotate-token"; see package tokenrotation.
type rotation struct {
	*plan
	console Console
	next    token
	// members are those of the confirmed plan. No other address gets the secret.
	members  []admin.MemberInfo
	witness  admin.MemberInfo // the zero value if there is none
	warnings []string
}

// RotateToken replaces the token of a running cluster and everything that derives from it, and prints the new one. Of
// o, it uses Force and Format.
func RotateToken(ctx context.Context, o Options, console Console) error {
	if o.Format != "text" && o.Format != "json" {
		return flagError("output", o.Format, "unknown format", "use text or json")
	}
	if !exists(DefaultConfig) {
		return errhint.With(errors.New("this host has no "+DefaultConfig), "run this command on a member\n%s",
			tokenrotation.ManualHint)
	}
	if o.Config = DefaultConfig; witnessConfig(o.Config) != nil {
		return errhint.With(errors.New("this host is a witness"), "run this command on a server")
	}
	p, err := existingPlan(o)
	if err != nil {
		return errhint.With(fmt.Errorf("could not read the setup of this host: %s", err.Error()),
			"run this command as root\n%s", tokenrotation.ManualHint)
	}
	r := &rotation{plan: p, console: console, next: newToken()}
	if err := r.findMembers(ctx); err != nil {
		return err
	}
	if err := r.showPlan(ctx); err != nil {
		return err
	}
	if err := r.confirm(console); err != nil {
		return err
	}
	if err := r.run(ctx); err != nil {
		return errhint.With(fmt.Errorf("the rotation is incomplete: %w", err),
			"fix the cause, and repeat the command on any member")
	}
	return r.printResult()
}

func (r *rotation) findMembers(ctx context.Context) error {
	return r.withCluster(func(c *admin.Client) error {
		membership, err := c.Membership(ctx)
		if err == nil && membership.Error != "" {
			err = errors.New(membership.Error)
		}
		if err != nil {
			return errhint.With(fmt.Errorf("could not read the members from etcd: %w", err), "check pghactl list")
		}
		r.members = slices.Clone(membership.Members)
		return cmp.Or(r.separateWitness(), checkComplete(membership.Members))
	})
}

// checkComplete refuses a cluster in which a member would be left with the old secret.
func checkComplete(members []admin.MemberInfo) error {
	voters := 0
	for _, m := range members {
		hasAgent := m.Responds() && validateHosts([]string{m.Host}) == nil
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
	infos, err := callMember[[]accounts.Info](ctx, r.plan, r.members[i], http.MethodGet, accounts.ListPath, nil)
	if err != nil {
		return fmt.Errorf("could not list the accounts of the REST API: %w", err)
	}
	var names []string
	for _, a := range infos {
		names = append(names, fmt.Sprintf("%s (%s)", a.Name, a.Role))
	}
	line := func(format string, args ...any) { fmt.Fprintf(r.console.Err, format+"\n", args...) }
	line(`After a leak, first close the ports to all but the members: see "After a leak" in docs/how-to/tls.md.`)
	line("Plan:\n  End all unfinished logins, and the sessions of superusers except local ones of postgres.")
	line("  Send a new secret to these members. Check that each is yours:")
	for _, m := range r.members {
		line("    %s  %s", safetext.Line(m.Name), hostPort(m.Host, restPort))
	}
	if r.witness.Name != "" {
		line("  Print a command that you must run on %s, and wait for it.", safetext.Line(r.witness.Name))
	}
	line("  Replace the certificates. Each etcd member restarts twice, and PostgreSQL keeps running.")
	line("  Replace the passwords of pgha's roles and of the REST API, and end their sessions.")
	if r.Adopted == "" {
		line("  Replace the password of the role admin. Applications that use this role need the new one.")
	}
	kept := func(text string, list []string) {
		if len(list) > 0 {
			r.warnings = append(r.warnings, text+":\n"+safetext.Line(strings.Join(list, ", ")))
		}
	}
	kept("These roles can read the new secret or all data. Drop any that is not yours", replies[i].Privileged)
	kept("These accounts of the REST API remain valid. Remove any that is not yours", names)
	kept("The old token could read the passwords of these roles. Use pghactl rotate-password", replies[i].Generated)
	if len(r.BackupOptions) > 0 {
		r.warnings = append(r.warnings, "The old token contains the credentials or the passphrase of the backups, "+
			"which remain valid.\nSee \"After a leak\" in docs/how-to/tls.md.")
	}
	r.printWarnings()
	return nil
}

func (r *rotation) printWarnings() {
	for _, w := range r.warnings {
		fmt.Fprintf(r.console.Err, "Warning: %s\n", strings.ReplaceAll(w, "\n", "\n         "))
	}
}

func (r *rotation) run(ctx context.Context) error {
	request := tokenrotation.Request{ID: tokenrotation.Derive(r.next.secret, "rotation")[:32]}
	if err := r.record(ctx, "start to rotate the token", func(id *string) { *id = request.ID }); err != nil {
		return err
	}
	for _, s := range []struct {
		step tokenrotation.Step
		text string
	}{
		{tokenrotation.Lock, "Locked the superuser out of the network, and ended its sessions."},
		{tokenrotation.Trust, "All members accept the new CA."},
		{tokenrotation.Issue, "All members use certificates of the new CA."},
		{tokenrotation.Drop, "All members refuse the old CA."},
		{tokenrotation.Passwords, "Replaced the passwords."},
		{tokenrotation.Files, "Updated the files in /etc/pgha."},
		{tokenrotation.Poolers, ""},
	} {
		switch request.Step = s.step; s.step { // a value is sent only when it is needed
		case tokenrotation.Trust:
			request.Secret = r.next.String()
		case tokenrotation.Drop:
			if err := r.awaitWitness(ctx); err != nil {
				return err
			}
		case tokenrotation.Passwords:
			request.Passwords = r.passwords()
		default:
		}
		if err := r.complete(ctx, request); err != nil {
			return err
		}
		if s.text != "" {
			fmt.Fprintln(r.console.Err, s.text)
		}
	}
	return r.record(ctx, "rotate the token", func(id *string) {
		if *id == request.ID {
			*id = ""
		}
	})
}

func (r *rotation) passwords() map[string]string {
	all := map[string]string{}
	for _, account := range []string{
		tokenrotation.Superuser, tokenrotation.Replication, tokenrotation.Rewind, tokenrotation.RESTAPI,
		tokenrotation.Pooler, tokenrotation.Admin,
	} {
		all[account] = r.next.password(account)
	}
	if r.Adopted != "" { // a role of that name is the operator's
		delete(all, tokenrotation.Admin)
	}
	return all
}

// record changes tokenrotation.Key, and adds an action to the audit trail.
func (r *rotation) record(ctx context.Context, action string, change func(id *string)) error {
	var names []string
	for _, m := range r.members {
		names = append(names, m.Name+" ("+m.Host+")")
	}
	return retry(ctx, stepTimeout, func(ctx context.Context) error {
		return r.withCluster(func(c *admin.Client) error {
			store := c.AuditedStore().Store
			if _, err := tokenrotation.Key.Update(ctx, store, change); err != nil {
				return fmt.Errorf("could not record the rotation: %w", err)
			}
			if err := history.Record(ctx, store, action, "members: "+strings.Join(names, ", ")); err != nil {
				fmt.Fprintf(r.console.Err, "Warning: %v\n", err)
			}
			return nil
		})
	})
}

// retry repeats attempt until it succeeds or timeout has passed, and returns its last error.
func retry(ctx context.Context, timeout time.Duration, attempt func(context.Context) error) error {
	for until := time.Now().Add(timeout); ; {
		if err := attempt(ctx); err == nil || time.Now().After(until) || !wait.Sleep(ctx, stepInterval) {
			return err
		}
	}
}

// complete returns when all members have confirmed a step.
func (r *rotation) complete(ctx context.Context, request tokenrotation.Request) error {
	replies, done := make([]tokenrotation.Reply, len(r.members)), map[int]bool{}
	err := retry(ctx, stepTimeout, func(ctx context.Context) error {
		if err := r.send(ctx, request, replies, done); err != nil {
			return err
		}
		if !slices.ContainsFunc(replies, func(reply tokenrotation.Reply) bool { return reply.Primary }) {
			clear(done)
			return errors.New("the cluster has no writable primary")
		}
		return nil
	})
	for _, reply := range replies {
		if reply.Warning != "" && !slices.Contains(r.warnings, reply.Warning) {
			r.warnings = append(r.warnings, reply.Warning)
		}
	}
	return err
}

// send sends a request to the members that are not done, in parallel, and returns the first failure.
func (r *rotation) send(
	ctx context.Context, request tokenrotation.Request, replies []tokenrotation.Reply, done map[int]bool,
) error {
	errs := make([]error, len(r.members))
	var wg sync.WaitGroup
	for i, m := range r.members {
		if done[i] {
			continue
		}
		wg.Go(func() {
			replies[i], errs[i] = callMember[tokenrotation.Reply](ctx, r.plan, m, http.MethodPost, tokenrotation.Path, request)
			if errs[i] != nil {
				errs[i] = fmt.Errorf("member %s: %w", m.Name, errs[i])
			}
		})
	}
	wg.Wait()
	for i, err := range errs {
		done[i] = err == nil
	}
	return cmp.Or(errs...)
}

// callMember uses the secret that this host has at that moment.
func callMember[T any](ctx context.Context, p *plan, m admin.MemberInfo, method, path string, body any) (none T, _ error) {
	_, identity, err := p.identity()
	if err != nil {
		return none, err
	}
	agents, err := client.New(client.Options{Identity: identity, Timeout: tokenrotation.RequestTimeout})
	if err != nil {
		return none, err
	}
	defer agents.Close()
	return feature.Call[T](ctx, agents, method, "https://"+hostPort(m.Host, restPort), path, body)
}

func (r *rotation) printResult() error {
	r.token, r.Former = r.next, r.formerSecrets()
	text := r.token.encode(r.Choices)
	if r.Format == "json" {
		encoder := json.NewEncoder(r.console.Out)
		encoder.SetIndent("", "  ")
		return encoder.Encode(map[string]any{
			"token": text, "admin_password": r.adminPassword(), "ca_file": r.CAFile,
			"warnings": append([]string{}, r.warnings...),
		})
	}
	r.printWarnings()
	out := "\nThe old token no longer works. Replace your copy with this one, and keep it secret:\n\n" +
		"    echo " + text + " | pgha-agent init --token - --join\n"
	if password := r.adminPassword(); password != "" {
		out += "\nThe role admin has a new password:\n\n    user=admin password=" + password + "\n"
	}
	_, err := fmt.Fprintf(r.console.Out, "%s\nGive the clients the new %s. Their old copy still works, but a holder of the "+
		"old\ntoken can pose as the server to them.\n", out, r.CAFile)
	return err
}

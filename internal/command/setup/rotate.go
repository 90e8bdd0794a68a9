package setup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/base/safetext"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/etcdserver"
	"github.com/pgha/pgha/internal/feature/accounts"
	"github.com/pgha/pgha/internal/feature/pooler"
	"github.com/pgha/pgha/internal/feature/tokenrotation"
	"github.com/pgha/pgha/internal/profile"
)

const (
	// stepTimeout covers the restarts of all etcd members, one after the other.
	stepTimeout  = 3 * time.Minute
	stepInterval = time.Second
	// witnessTimeout is the time that the operator has to run the command on the witness.
	witnessTimeout = 30 * time.Minute
)

// rotation is one run of "pgha-agent rotate-token"; see package tokenrotation.
type rotation struct {
	*plan
	console Console
	next    string // the new secret
	// members are those of the confirmed plan. No other address gets the secret.
	members  []admin.MemberInfo
	witness  admin.MemberInfo // the zero value if there is none
	warnings []string
}

// RotateToken replaces the token of a running cluster and everything that derives from it, and prints the new one. Of
// o, it uses Force and Format.
func RotateToken(ctx context.Context, o Options, console Console) error {
	o.Config = DefaultConfig
	if err := o.validate(); err != nil {
		return err
	}
	r := &rotation{plan: &plan{flags: o}, console: console, next: newSecret()}
	if err := r.reload(); err != nil {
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
	h, err := loadServer(r.flags.Config, tokenrotation.ManualHint)
	if err != nil {
		return err
	}
	p, err := existingPlan(r.flags, h)
	if err == nil {
		r.plan = p
	}
	return err
}

// findMembers sets the members, and the witness, which has no agent.
func (r *rotation) findMembers(ctx context.Context) error {
	return r.withCluster(func(c *admin.Client, _ dcs.Store) error {
		membership, err := readMembership(ctx, c)
		if err != nil {
			return err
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
		return checkComplete(membership.Members)
	})
}

// checkComplete refuses a cluster in which a member would be left with the old secret.
func checkComplete(members []admin.MemberInfo) error {
	voters := 0
	for _, m := range members {
		hasAgent := m.Responds() && isHost(m.Host)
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
	kept("These roles have access to the new secret or all data. Drop any that is not yours", replies[i].Privileged)
	kept("These roles can log in too, and grants may give them all data. Drop any that is not yours", replies[i].Logins)
	kept("These accounts of the REST API remain valid. Remove any that is not yours", names)
	kept("The old token could read the passwords of these roles. Use pghactl rotate-password", replies[i].Generated)
	if len(r.BackupOptions) > 0 {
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

func (r *rotation) run(ctx context.Context) error {
	request := tokenrotation.Request{ID: profile.Derive(keyOf(r.next), "rotation")[:32]}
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
		request.Step = s.step
		switch s.step { // a value is sent only when it is needed
		case tokenrotation.Trust:
			request.Secret = r.next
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
		all[account] = profile.Password(r.next, account)
	}
	if r.Adopted != "" { // a role of that name is the operator's
		delete(all, tokenrotation.Admin)
	}
	return all
}

// awaitWitness has the operator give the witness the new secret. The servers must already use it, because the witness
// then trusts no other. They cannot drop the old one before, because each needs the witness's vote while it restarts.
func (r *rotation) awaitWitness(ctx context.Context) error {
	if r.witness.Name == "" {
		return nil
	}
	identity, err := pki.Load(pki.Options{Secret: r.next})
	if err != nil {
		return err
	}
	intro := "Run this on the witness " + hostOf(r.witness.EtcdEndpoint) +
		" now. Until then, the loss of a server can stop writes."
	fmt.Fprint(r.console.Err, tokenSteps(intro, " --join --witness", r.token()), "\nWaiting for the witness...\n")
	return retry(ctx, witnessTimeout, func(ctx context.Context) error {
		if err := etcdserver.Ping(ctx, identity, r.witness.EtcdEndpoint); err != nil {
			return fmt.Errorf("the witness does not accept the new secret: %w", err)
		}
		return nil
	})
}

// record changes tokenrotation.Key, and adds an action to the audit trail.
func (r *rotation) record(ctx context.Context, action string, change func(id *string)) error {
	var names []string
	for _, m := range r.members {
		names = append(names, m.Name+" ("+m.Host+")")
	}
	return retry(ctx, stepTimeout, func(ctx context.Context) error {
		return r.withCluster(func(_ *admin.Client, store dcs.Store) error {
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
		if err := errors.Join(r.send(ctx, request, replies, done), r.reload()); err != nil {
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
			to := client.Target{Name: m.Name, APIURL: memberURL(m.Host)}
			replies[i], errs[i] = callMember[tokenrotation.Reply](ctx, r.host, tokenrotation.RequestTimeout, to,
				tokenrotation.Path, request)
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

func (r *rotation) printResult() error {
	if r.flags.Format == "json" {
		encoder := json.NewEncoder(r.console.Out)
		encoder.SetIndent("", "  ")
		return encoder.Encode(map[string]any{
			"token": r.token(), "admin_password": r.adminPassword(), "ca_file": r.caFile(),
			"warnings": append([]string{}, r.warnings...),
		})
	}
	r.printWarnings()
	out := step("The old token no longer works. Replace your copy with this one, and keep it secret:", r.token())
	if password := r.adminPassword(); password != "" {
		out += "\nThe role admin has a new password:\n\n    user=admin password=" + password + "\n"
	}
	_, err := fmt.Fprintf(r.console.Out, "%s\nGive the clients the new %s. Their old copy still works, but a holder of the "+
		"old\ntoken can pose as the server to them.\n", out, r.caFile())
	return err
}

// The rest of this file is the helper that changes the files in /etc/pgha for a rotation. It runs as root for the user
// postgres, who must not be able to steer it. That user therefore provides only the step and a secret in the form of a
// token. All paths are fixed, and all other content comes from root's files.

const maxHelperRequest = 1 << 10

// ServeRotation reads one tokenrotation.Request, changes the files, and writes a tokenrotation.HelperReply.
func ServeRotation(in io.Reader, out io.Writer) error {
	var r tokenrotation.Request
	if json.NewDecoder(io.LimitReader(in, maxHelperRequest)).Decode(&r) != nil {
		return errors.New("could not decode the request")
	}
	var reply tokenrotation.HelperReply
	if err := rotateFiles(DefaultConfig, r); err != nil {
		reply = tokenrotation.HelperReply{Error: err.Error(), Hint: errhint.Of(err)}
	}
	return json.NewEncoder(out).Encode(reply)
}

// rotateFiles applies a step to the host, and writes the files that it changes. Check rehearses a whole rotation.
func rotateFiles(configFile string, r tokenrotation.Request) error {
	h, err := loadServer(configFile, tokenrotation.ManualHint)
	if err != nil {
		return err
	}
	unlock, err := h.lock()
	if err != nil {
		return err
	}
	defer unlock()
	before, err := h.files()
	if err != nil {
		return err
	}
	if err := h.rotate(r); err != nil {
		return err
	}
	after, err := h.files()
	if err != nil {
		return err
	}
	updates, err := h.updates(slices.DeleteFunc(after, func(f file) bool { return slices.Contains(before, f) }))
	if err != nil {
		return err
	}
	if r.Step == tokenrotation.Check {
		return h.checkRotation(updates)
	}
	if err := h.announce(updates); err != nil {
		return err
	}
	for _, u := range updates {
		if err := u.change().apply(); err != nil {
			return err
		}
	}
	if r.Step == tokenrotation.Files { // the rotation has replaced every file that an earlier one may have written
		h.Pending = nil
	}
	return h.save()
}

// rotate changes the secrets of the host for a step.
func (h *host) rotate(r tokenrotation.Request) error {
	if r.Step == tokenrotation.Check {
		h.Secrets = []string{newSecret()}
		return h.derivePasswords(h.Secrets[0])
	}
	others := slices.DeleteFunc(slices.Clone(h.Secrets), func(s string) bool { return s == r.Secret })
	switch trusted, issues := len(others) < len(h.Secrets), h.Secrets[0] == r.Secret; {
	case !isSecret(r.Secret):
		return errors.New("the secret does not have the form of a token")
	case r.Step == tokenrotation.Trust && !issues:
		h.Secrets = append(others, r.Secret)
	case r.Step == tokenrotation.Issue && trusted:
		if !issues && !slices.Contains(h.Former, h.Secrets[0]) {
			h.Former = append(h.Former, h.Secrets[0])
		}
		h.Secrets = append([]string{r.Secret}, others...)
	case r.Step == tokenrotation.Drop && issues:
		h.Secrets = []string{r.Secret}
	case r.Step == tokenrotation.Files && issues && len(others) == 0:
		return h.derivePasswords(r.Secret)
	default:
		return errors.New("the step does not follow the previous one")
	}
	return nil
}

// checkRotation refuses a rotation that would discard an edit, keep an old password, or lock the poolers' clients out.
func (h *host) checkRotation(updates []update) error {
	for _, u := range updates {
		if err := h.checkEdit(u, false); err != nil {
			return err
		}
	}
	c, err := h.loadConfig()
	if err != nil {
		return err
	}
	for _, a := range tokenrotation.Accounts(c) {
		if a.Password != h.password(a.Label) {
			return errhint.With(fmt.Errorf("%s sets the password of %s", config.LocalFile(h.configFile), a.Name),
				"remove it there, and use pghactl rotate-password")
		}
	}
	for _, unit := range []string{"pgha-pooler", "pgha-pooler-read"} {
		if pooler.IgnoresPasswordFile("/run/"+unit, h.path("pooler/password")) {
			return errhint.With(fmt.Errorf("the running %s would not load a new password", unit),
				"on that host, run: systemctl restart pgha-pooler pgha-pooler-read")
		}
	}
	return nil
}

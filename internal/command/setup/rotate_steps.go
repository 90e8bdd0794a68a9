package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/etcdserver"
	"github.com/pgha/pgha/internal/feature/tokenrotation"
	"github.com/pgha/pgha/internal/hostfile"
	"github.com/pgha/pgha/internal/profile"
)

const (
	// stepTimeout covers the restarts of all etcd members, one after the other.
	stepTimeout  = 3 * time.Minute
	stepInterval = time.Second
	// witnessTimeout is the time that the operator has to run the command on the witness.
	witnessTimeout = 30 * time.Minute
)

// run sends the steps to all members, in order.
func (r *rotation) run(ctx context.Context) error {
	request := tokenrotation.Request{ID: profile.Derive(hostfile.KeyOf(r.next), "rotation")[:32]}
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
	if r.host.Adopted != "" { // a role of that name is the operator's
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
	intro := "Run this on the witness " + hostfile.HostOf(r.witness.EtcdEndpoint) +
		" now. Until then, the loss of a server can stop writes."
	fmt.Fprint(r.console.Err, tokenSteps(intro, " --join --witness", r.host.Token()), "\nWaiting for the witness...\n")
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
		return withCluster(r.host, func(_ *admin.Client, store dcs.Store) error {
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
	replies := make([]tokenrotation.Reply, len(r.members))
	done := map[int]bool{}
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

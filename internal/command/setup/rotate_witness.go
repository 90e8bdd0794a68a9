package setup

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/dcs/etcdserver"
)

// witnessTimeout is the time that the operator has to run the command on the witness.
const witnessTimeout = 30 * time.Minute

func isWitnessMember(m admin.MemberInfo) bool { return cluster.IsWitness(m.Name) && m.Role == "" }

// separateWitness moves the witness, which has no agent, from r.members to r.witness.
func (r *rotation) separateWitness() error {
	i := slices.IndexFunc(r.members, isWitnessMember)
	if i < 0 {
		return nil
	}
	r.witness = r.members[i]
	r.members = slices.Delete(r.members, i, i+1)
	if !r.witness.EtcdResponding {
		return errhint.With(fmt.Errorf("the witness %s does not respond; nothing was changed", r.witness.Name),
			"start its pgha-etcd; after an interrupted rotation, run pgha-agent init --token - --join --witness\n"+
				"there, with the token that pgha-agent init prints here")
	}
	return nil
}

// awaitWitness has the operator give the witness the new secret. The servers must already use it, because the witness
// then trusts no other. They cannot drop the old one before, because each needs the witness's vote while it restarts.
func (r *rotation) awaitWitness(ctx context.Context) error {
	if r.witness.Name == "" {
		return nil
	}
	identity, err := pki.Load(pki.Options{Secret: r.next.String()})
	if err != nil {
		return err
	}
	r.Former = r.formerSecrets() // the token must equal the one that is printed in the end
	fmt.Fprintf(r.console.Err, "\nRun this on the witness %s now. Until then, the loss of a server can stop writes.\n\n"+
		"    echo %s | pgha-agent init --token - --join --witness\n\nWaiting for the witness...\n",
		hostOf(r.witness.EtcdEndpoint), r.next.encode(r.Choices))
	return retry(ctx, witnessTimeout, func(ctx context.Context) error {
		if err := etcdserver.Ping(ctx, identity, r.witness.EtcdEndpoint); err != nil {
			return fmt.Errorf("the witness does not accept the new secret: %w", err)
		}
		return nil
	})
}

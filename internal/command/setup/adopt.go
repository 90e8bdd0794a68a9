package setup

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/hostfile"
	"github.com/pgha/pgha/internal/postgres"
)

// An adoption has two phases. The first writes pgha's files, adds its roles and starts etcd, while the server stays with
// its former manager, even across a reboot. The second, the handover, restarts the server under the agent. It begins
// only when etcd has formed, which takes all hosts.

// clientsRole is the group of the roles that may log in through the proxy and the pooler of an adopted cluster.
const clientsRole = "pgha_clients"

// adoptServer is the transition of a host whose running server becomes a member. It extends the transition that the host
// would have without that server.
func adoptServer(ctx context.Context, old *hostfile.Host, o Options, f facts) (*transition, error) {
	o = f.server.options(o)
	t, err := chooseByFlags(old, o)(ctx, old, o, f)
	if err != nil {
		return nil, err
	}
	h := t.host
	h.Adoption = new(f.server.record)
	s := f.server.running
	t.handover = handover{t: t, server: s}.run
	if s == nil {
		t.extent = handoverOnly
		return t, nil
	}
	if err := checkServerRole(old, h, s); err != nil {
		return nil, err
	}
	if h.IsFirst() {
		h.Needs = &s.Needs
		if err := checkServer(h, o, s); err != nil {
			return nil, err
		}
	}
	t.checks = slices.Insert(t.checks, 0, s.checkConfigDir)
	t.confirm = func(_ context.Context, c command) error {
		fmt.Fprint(c.console.Err, adoptionPlan(h, s))
		return c.flags.confirm(c.console)
	}
	t.before = nil // the plan above lists no removal of a member
	t.after = func(c command) []change { return preparation(c, h, s) }
	return t, setAdoptedSettings(h, s)
}

// checkServerRole refuses a server that does not fit h: the first host must adopt a primary, and any other one of its
// standbys.
func checkServerRole(old, h *hostfile.Host, s *server) error {
	const clone = "to clone the primary instead, stop and disable this server, and omit --adopt"
	switch {
	case h.IsWitness():
		return errhint.Flag("adopt", "", "this host is the witness", "omit --adopt")
	case h.IsFirst() && s.Standby:
		return errhint.Flag("adopt", "", "this server is a standby", "begin on the primary's host, listed first in --hosts")
	case h.Adopted != s.SystemID:
		return errhint.Flag("adopt", "", "this server is not a copy of the primary that the first host has adopted", clone)
	case !h.IsFirst() && !s.Standby:
		return errhint.Flag("adopt", "", "this server is a second primary, and may have other commits than the first", clone)
	case old == nil && hasFiles(h.DataDir+".pgha"):
		return errhint.With(fmt.Errorf("%s.pgha contains the state of an earlier cluster", h.DataDir), "move it away")
	}
	return nil
}

// preparation returns the changes that complete the first phase.
func preparation(c command, h *hostfile.Host, s *server) (changes []change) {
	if !s.Standby && !h.Adoption.Prepared {
		text := fmt.Sprintf("Created the roles %s, %s and %s.",
			hostfile.AdoptedReplicationRole, hostfile.AdoptedRewindRole, clientsRole)
		changes = append(changes, change{text, func(ctx context.Context) error { return createRoles(ctx, h, s) }})
	}
	return append(changes, change{apply: func(context.Context) error {
		h.Adoption.Prepared = true
		return c.dir.Save(h)
	}})
}

// createRoles creates the roles that the bootstrap of a new cluster would. It may be repeated.
func createRoles(ctx context.Context, h *hostfile.Host, s *server) error {
	replication, err := postgres.PasswordClause(h.Password("replication"))
	if err != nil {
		return err
	}
	rewind, err := postgres.PasswordClause(h.Password("rewind"))
	if err != nil {
		return err
	}
	_, err = s.psql(ctx, "postgres", fmt.Sprintf(`
SELECT 'CREATE ROLE ' || r FROM unnest('{%[1]s,%[2]s,%[3]s}'::text[]) r WHERE to_regrole(r) IS NULL \gexec
ALTER ROLE %[1]s LOGIN REPLICATION %[4]s;
ALTER ROLE %[2]s LOGIN %[5]s;
GRANT CONNECT ON DATABASE postgres TO %[2]s;
GRANT pg_read_all_stats TO %[2]s; -- a clone first queries the size of the tablespaces
GRANT EXECUTE ON FUNCTION %[6]s TO %[2]s;`, hostfile.AdoptedReplicationRole, hostfile.AdoptedRewindRole, clientsRole,
		replication, rewind, strings.Join(postgres.RewindFunctions(), ", ")))
	if err != nil {
		return fmt.Errorf("could not create pgha's roles: %w", err)
	}
	return nil
}

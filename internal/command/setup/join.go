package setup

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/hostfile"
)

const joinHint = "to add this host to a running cluster, use --join"

// joinCluster is the transition of a new host that joins a running cluster.
func joinCluster(ctx context.Context, _ *hostfile.Host, o Options, f facts) (*transition, error) {
	h, err := joiningHost(ctx, o, f.machine)
	if err != nil {
		return nil, err
	}
	running, err := f.cluster(ctx, h, !h.IsWitness())
	if err != nil {
		return nil, err
	}
	t := &transition{host: h, settings: running.settings, backup: running.settings.Backup}
	if !h.IsWitness() {
		if err := followCluster(h, o, running); err != nil {
			return nil, err
		}
	}
	a := applicant{name: h.Name, address: h.Address, replace: o.Replace, passive: h.Passive}
	if err := t.takeSeat(a, running.membership); err != nil {
		return nil, err
	}
	h.Seeds = h.Hosts
	if h.IsWitness() {
		return t, nil
	}
	if err := takeBackupOptions(h, t.backup, o, f.machine.environ); err != nil {
		return nil, err
	}
	if err := choosePostgres(ctx, h, f.machine); err != nil {
		return nil, err
	}
	t.app.password = f.appPassword
	t.checks = append(t.checks, t.checkAdoptedAddresses, t.checkAdoptedProxy)
	t.checkRepository = t.repository().checkJoined
	return t, setNewSettings(h)
}

// joiningHost returns a new host as far as the token and the flags describe it.
func joiningHost(ctx context.Context, o Options, m machine) (*hostfile.Host, error) {
	if o.Token == "" {
		return nil, errhint.Flag("token", "", "required with --join", hostfile.TokenHint)
	}
	h, err := hostOfToken(o)
	if err != nil {
		return nil, err
	}
	// The running cluster has the current values, with which followCluster compares the flags.
	h.PGVersion = o.PGVersion
	h.WitnessHost = ""
	h.VIP = o.VIP
	h.DNSName = o.DNSName
	h.Pooler = h.Pooler || o.Pooler
	takePassiveFlags(h, o)
	if err := checkTokenFlags(o, h.Choices); err != nil {
		return nil, err
	}
	return h, identify(ctx, h, o, m)
}

// followCluster takes the version of PostgreSQL, the pooler and the settings from the running cluster, because those in
// the token may be out of date.
func followCluster(h *hostfile.Host, o Options, running clusterFacts) error {
	h.PGVersion = running.major
	h.Pooler = h.Pooler || running.pooler
	h.TakeSettings(running.settings)
	const hint = "to add it, run pgha-agent init with this flag on each member, and on this host after it has joined"
	return cmp.Or( // these only compare
		conflict("pg-version", o.PGVersion, h.PGVersion, "the cluster", ""),
		conflict("vip", o.VIP, h.VIP, "the cluster", hint),
		conflict("dns-name", o.DNSName, h.DNSName, "the cluster", hint),
	)
}

// rejoinCluster is the transition of a configured host that joins again, for example after its removal, or to become a
// voter.
func rejoinCluster(ctx context.Context, old *hostfile.Host, o Options, f facts) (*transition, error) {
	t, err := applyFlags(old, o, f)
	if err != nil {
		return nil, err
	}
	h := f.member.withCluster(t.host)
	t.host = h
	contacts := h.Clone()
	contacts.Members = slices.Concat(h.Members, h.Seeds, tokenHosts(o)) // any of them may lead to the cluster
	running, err := f.cluster(ctx, contacts, false)
	if err != nil {
		return nil, err
	}
	a := applicant{name: h.Name, address: h.Address, replace: o.Replace, configured: true, passive: o.requestsPassive()}
	if err := t.takeSeat(a, running.membership); err != nil {
		return nil, err
	}
	if h.Secrets[0] != old.Secrets[0] && t.seat != seated {
		return nil, errhint.Flag("token", "", "this witness is not a member of the cluster of this token",
			hostfile.TokenHint)
	}
	if !sameElements(h.Seeds, h.Hosts) {
		h.Seeds = h.Hosts
	}
	return t, nil
}

// tokenHosts returns the hosts in --token, or none without that flag.
func tokenHosts(o Options) []string {
	_, choices, _ := hostfile.ParseToken(o.Token) // applyFlags has refused an invalid token
	return choices.Hosts
}

// takeSeat gives the host its place in the running cluster, and adds the removal of the members that it replaces.
func (t *transition) takeSeat(a applicant, membership admin.Membership) error {
	h := t.host
	if h.HasExternalEtcd() {
		return t.joinWithoutSeat(a, membership)
	}
	s, err := a.chooseSeat(membership)
	if err != nil {
		return err
	}
	t.seat = unseated
	if s.seated {
		t.seat = seated
	}
	t.confirm = func(_ context.Context, c command) error { return confirmRemovals(c, h, s) }
	t.before = func(c command) []change { return removals(h, s.lost, c.console.Err) }
	return s.assign(h, membership.Members)
}

// joinWithoutSeat is takeSeat for a cluster on an external etcd, whose members pgha never changes.
func (t *transition) joinWithoutSeat(a applicant, membership admin.Membership) error {
	h := t.host
	if h.IsWitness() || len(a.replace) > 0 {
		return errhint.With(errors.New("--witness and --replace do not apply, because the cluster uses an external etcd"),
			"omit them; to remove a lost member, run pghactl member remove")
	}
	var hosts []string
	for _, m := range onlyAgents(membership.Members) {
		hosts = append(hosts, m.Host)
		if !a.configured && (m.Name == a.name || m.Host == a.address) {
			if err := a.checkLost(m, false); err != nil {
				return err
			}
		}
	}
	h.SetMembers(hosts)
	return nil
}

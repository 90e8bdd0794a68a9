package setup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/parallel"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/command/consensus"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/pooler"
)

// This file decides, for --join, whether this host becomes an etcd voter and which lost members it replaces.

const (
	joinHint       = "to add this host to a running cluster, use --join"
	requestTimeout = 8 * time.Second
	// quickTimeout limits the requests without which init can continue.
	quickTimeout = 2 * time.Second
	// wantedVoters tolerates one failure. A fourth would raise etcd's majority without tolerating another.
	wantedVoters = 3
	// expiryTimeout limits the wait for the key of a lost member, which expires after ttl.
	expiryTimeout = 5 * time.Minute
)

// agents returns a client of the members' REST API, with the certificate of a member. A zero timeout is the default.
func (h *host) agents(timeout time.Duration) (*client.Client, error) {
	identity, err := h.identity()
	if err != nil {
		return nil, err
	}
	return client.New(client.Options{Scope: h.Cluster, Identity: identity, Timeout: timeout})
}

// withCluster calls use with a client of the running cluster, and with its etcd.
func (h *host) withCluster(use func(*admin.Client, dcs.Store) error) error {
	identity, err := h.identity()
	if err != nil {
		return err
	}
	agents, err := h.agents(0)
	if err != nil {
		return err
	}
	defer agents.Close()
	defaults := config.Default()
	defaults.Etcd3.Hosts = endpoints(slices.Concat(h.Hosts, h.Members), etcdClientPort)
	store, err := consensus.Open(defaults.Store(), defaults.Namespace, h.Cluster, consensus.Options{Identity: identity})
	if err != nil {
		return err
	}
	defer func() { _ = store.Close() }() // all requests have ended
	return use(admin.New(admin.Options{Scope: h.Cluster, Namespace: defaults.Namespace, Store: store, Agents: agents}), store)
}

// call sends a request from h to the agent at address. With a body, it is a POST.
func call[T any](
	ctx context.Context, h *host, timeout time.Duration, address, path string, body any,
) (T, error) {
	return callMember[T](ctx, h, timeout, client.AnyMemberAt(memberURL(address)), path, body)
}

// callMember is like call for a member whose name is known.
func callMember[T any](
	ctx context.Context, h *host, timeout time.Duration, to client.Target, path string, body any,
) (none T, _ error) {
	agents, err := h.agents(timeout)
	if err != nil {
		return none, err
	}
	defer agents.Close()
	method := http.MethodGet
	if body != nil {
		method = http.MethodPost
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return feature.Call[T](ctx, agents, method, to, path, body)
}

func memberURL(address string) string { return "https://" + hostPort(address, restPort) }

// readMembership returns the members of the cluster, and fails unless that includes those of etcd.
func readMembership(ctx context.Context, c *admin.Client) (admin.Membership, error) {
	membership, err := c.Membership(ctx)
	if err == nil && membership.Error != "" {
		err = errors.New(membership.Error)
	}
	if err != nil {
		return membership, errhint.With(fmt.Errorf("could not read the members from etcd: %w", err),
			"check pghactl list on a member, and that this host can reach the port %d", etcdClientPort)
	}
	return membership, nil
}

func isWitnessMember(m admin.MemberInfo) bool { return cluster.IsWitness(m.Name) && m.Role == "" }

func hostsIn(document api.ClusterDocument) (hosts []string) {
	for _, m := range document.Members {
		hosts = append(hosts, m.Host)
	}
	return hosts
}

// followCluster updates the members and the witness of an existing host, as far as the cluster responds.
func (p *plan) followCluster(ctx context.Context) {
	if document, err := call[api.ClusterDocument](ctx, p.host, quickTimeout, p.Address, "/cluster", nil); err == nil {
		p.setMembers(hostsIn(document))
	}
	_ = p.withCluster(func(_ *admin.Client, store dcs.Store) error {
		ctx, cancel := context.WithTimeout(ctx, quickTimeout)
		defer cancel()
		if inspector, ok := store.(dcs.Inspector); ok {
			for _, m := range inspector.Members(ctx) {
				if cluster.IsWitness(m.Name) {
					p.WitnessHost = hostOf(m.Endpoint)
				} else if m.Name != "" && hostOf(m.Endpoint) == p.WitnessHost { // a server has replaced it
					p.WitnessHost = ""
				}
			}
		}
		return nil
	})
	if !slices.Contains(p.Hosts, p.WitnessHost) {
		p.WitnessHost = ""
	}
}

// join verifies that this host can join the running cluster, and plans its place there. It changes nothing.
func (p *plan) join(ctx context.Context) error {
	if err := p.avoidSuperseded(ctx); err != nil {
		return err
	}
	if p.old == nil && !p.isWitness() {
		if err := p.inspectCluster(ctx); err != nil {
			return err
		}
	}
	return p.withCluster(func(c *admin.Client, _ dcs.Store) error {
		membership, err := readMembership(ctx, c)
		if err != nil {
			return err
		}
		if p.seat, err = p.chooseSeat(membership); err != nil {
			return err
		}
		return p.takeSeat(slices.DeleteFunc(membership.Members, p.seat.removes))
	})
}

// avoidSuperseded drops the hosts that have returned after a recovery and still use the old store, so that --join does
// not take that store for the cluster. It does nothing unless an agent reports a succession.
func (p *plan) avoidSuperseded(ctx context.Context) error {
	hosts := slices.Compact(slices.Sorted(slices.Values(slices.Concat(p.Hosts, p.Members))))
	var superseded []uint64
	for _, known := range parallel.Map(hosts, func(address string) api.Successions {
		known, _ := call[api.Successions](ctx, p.host, quickTimeout, address, api.SuccessionsPath, nil)
		return known // the host may be lost
	}) {
		for _, s := range known.Successions {
			superseded = append(superseded, s.From.ClusterID)
		}
	}
	if len(superseded) == 0 {
		return nil
	}
	current := parallel.Map(hosts, func(address string) (current string) {
		one := *p.host
		one.Hosts, one.Members = []string{address}, nil
		_ = one.withCluster(func(_ *admin.Client, store dcs.Store) error {
			ctx, cancel := context.WithTimeout(ctx, requestTimeout/2)
			defer cancel()
			snapshot, err := store.Load(ctx)
			if err == nil && !slices.Contains(superseded, snapshot.ClusterID) {
				current = address
			}
			return err
		})
		return current
	})
	p.Hosts = slices.DeleteFunc(current, func(address string) bool { return address == "" })
	p.Members = nil
	if len(p.Hosts) == 0 {
		return errhint.With(errors.New("--join: the cluster has continued in a new etcd, which this host cannot reach"),
			"check pghactl list on the leader, and use the token that pgha-agent init prints there")
	}
	return nil
}

// runningMember holds the responses of one member.
type runningMember struct {
	hosts    []string
	poolers  []pooler.Status
	major    int // of PostgreSQL; zero if err is set
	settings json.RawMessage
	err      error
}

func (h *host) queryMember(ctx context.Context, address string) (m runningMember) {
	var document api.ClusterDocument
	var status struct {
		Version int `json:"server_version"`
	}
	for path, into := range map[string]any{
		"/cluster": &document, "/patroni": &status, "/config": &m.settings, pooler.StatusPath: &m.poolers,
	} {
		body, err := call[json.RawMessage](ctx, h, requestTimeout, address, path, nil)
		if err == nil {
			err = json.Unmarshal(body, into)
		}
		if err != nil {
			return runningMember{err: fmt.Errorf("%s: %w", address, err)}
		}
	}
	m.hosts, m.major = hostsIn(document), status.Version/10000
	if m.major == 0 {
		m.err = fmt.Errorf("%s: PostgreSQL is not running", address)
	}
	return m
}

// inspectCluster takes the version of PostgreSQL, the pooler and the settings from the running cluster, because those
// in the token may be out of date.
func (p *plan) inspectCluster(ctx context.Context) error {
	query := func(address string) runningMember { return p.queryMember(ctx, address) }
	members := parallel.Map(p.Hosts, query)
	for _, m := range members {
		p.setMembers(append(m.hosts, p.Members...))
	}
	var newest runningMember // a standby can keep the old version after a major upgrade
	var errs []error
	for _, m := range append(members, parallel.Map(p.Members, query)...) {
		p.Pooler = p.Pooler || slices.ContainsFunc(m.poolers, func(s pooler.Status) bool { return s.OnMember })
		errs = append(errs, m.err)
		if m.major > newest.major {
			newest = m
		}
	}
	if newest.major == 0 {
		return errhint.With(
			fmt.Errorf("--join: could not find a running member of cluster %s:\n%w", p.Cluster, errors.Join(errs...)),
			"check pghactl list on a member, and that this host can reach its port %d\n"+
				"for the current token, which has the current hosts, run pgha-agent init on a member", restPort)
	}
	settings, _, err := config.ParseDynamic(newest.settings)
	if err != nil {
		return errhint.With(fmt.Errorf("--join: the cluster's settings are invalid: %w", err), "run pghactl edit-config")
	}
	p.settings, p.backup = settings, settings.Backup
	p.PGVersion = newest.major
	p.takeSettings(settings)
	const hint = "to add it, run pgha-agent init with this flag on each member, and on this host after it has joined"
	return cmp.Or( // these only compare
		conflict("pg-version", p.flags.PGVersion, p.PGVersion, "the cluster", ""),
		conflict("vip", p.flags.VIP, p.VIP, "the cluster", hint),
		conflict("dns-name", p.flags.DNSName, p.DNSName, "the cluster", hint),
	)
}

// seat is this host's place in a running cluster.
type seat struct {
	voter bool
	// seated is set if etcd already has this host's member.
	seated bool
	hosts  []string // of the etcd members afterwards, sorted
	// lost holds the members to remove. confirm is set if neither --replace nor this host's address identifies one.
	lost    []admin.MemberInfo
	confirm bool
}

func (s seat) removes(m admin.MemberInfo) bool { return slices.Contains(s.lost, m) }

// chooseSeat makes this host a voter if it replaces one, or if fewer than three work. A new voter replaces all that are
// down, because etcd adds no member while one is unreachable.
func (p *plan) chooseSeat(membership admin.Membership) (s seat, _ error) {
	members := membership.Members
	for _, name := range p.flags.Replace {
		known := slices.ContainsFunc(members, func(m admin.MemberInfo) bool { return m.Name == name })
		if !known && !slices.Contains(membership.Removed, name) { // an interrupted run may have removed it
			return s, flagError("replace", name, "the cluster has no such member", "see pghactl member list")
		}
	}
	working := 0
	var down []admin.MemberInfo
	for _, m := range members {
		sameAddress := m.Host == p.Address || hostOf(m.EtcdEndpoint) == p.Address
		named := slices.Contains(p.flags.Replace, m.Name)
		switch {
		case p.old != nil && m.Name == p.Name && (sameAddress || m.Host+m.EtcdEndpoint == ""):
			s.seated = m.Etcd != ""
		case sameAddress || named || m.Name == p.Name:
			if err := p.checkLost(m, named); err != nil {
				return s, err
			}
			s.lost, s.voter = append(s.lost, m), s.voter || m.Etcd != ""
			s.confirm = s.confirm || !sameAddress && !named && m.Etcd != ""
		case m.EtcdResponding && m.Etcd != "learner":
			working++
		case !m.EtcdResponding && m.EtcdEndpoint != "":
			down = append(down, m)
		}
	}
	s.voter = s.voter || s.seated || working < wantedVoters
	if s.voter && !s.seated {
		if err := s.replaceVoters(down); err != nil {
			return s, err
		}
		s.hosts = []string{p.Address}
	}
	s.addRemainingHosts(members)
	return s, nil
}

// replaceVoters adds the members whose etcd is down to the lost ones.
func (s *seat) replaceVoters(down []admin.MemberInfo) error {
	for _, m := range down {
		if m.Responds() {
			return errhint.With(fmt.Errorf("--join: the etcd of %s is down, but its agent is running", m.Name),
				"run systemctl start pgha-etcd there; to replace that host, stop its agent")
		}
		s.lost, s.confirm = append(s.lost, m), true
	}
	return nil
}

func (s *seat) addRemainingHosts(members []admin.MemberInfo) {
	for _, m := range members {
		if m.EtcdEndpoint != "" && !s.removes(m) {
			s.hosts = append(s.hosts, hostOf(m.EtcdEndpoint))
		}
	}
	slices.Sort(s.hosts)
}

// checkLost refuses to take the place of a member that is running.
func (p *plan) checkLost(m admin.MemberInfo, named bool) error {
	switch {
	case !m.Responds() && !m.EtcdResponding:
		return nil
	case named:
		return flagError("replace", m.Name, "this member is running",
			"stop it first: systemctl disable --now pgha-agent pgha-etcd")
	case m.Name == p.Name:
		return flagError("name", p.Name, "the cluster already has a member of this name, which is running",
			"choose another one with --name")
	}
	return flagError("address", p.Address, "member "+m.Name+" has this address", "set --address to this host's")
}

// takeSeat sets the hosts that the cluster has after the join, from its remaining members. It refuses a witness that
// adds no fault tolerance.
func (p *plan) takeSeat(members []admin.MemberInfo) error {
	p.Hosts, p.Voter = p.seat.hosts, p.seat.voter
	p.WitnessHost = ""
	var hosts []string
	for _, m := range members {
		hosts = append(hosts, m.Host)
		if isWitnessMember(m) {
			p.WitnessHost = hostOf(m.EtcdEndpoint)
		}
	}
	p.setMembers(hosts)
	switch {
	case !p.isWitness():
		return nil
	case !p.Voter:
		return flagError("witness", "", "etcd already has three working voters",
			"stop the host that the witness is to replace, or omit --witness to add a server")
	case p.WitnessHost != "" && p.WitnessHost != p.Address:
		return flagError("witness", "", "the cluster already has a witness, "+p.WitnessHost, "omit --witness to add a server")
	}
	p.WitnessHost = p.Address
	return nil
}

// confirmSeat shows which members will be removed, and asks unless the flags or the address have decided. The answer
// comes from the terminal, because standard input may be the pipe with the token.
func (p *plan) confirmSeat(console Console) error {
	if len(p.seat.lost) == 0 {
		return nil
	}
	var names []string
	fmt.Fprintln(console.Err, "Plan:")
	for _, m := range p.seat.lost {
		names = append(names, m.Name)
		fmt.Fprintf(console.Err, "  Remove %s from the cluster. It does not respond.\n",
			strings.TrimSuffix(m.Name+" ("+cmp.Or(m.Host, hostOf(m.EtcdEndpoint))+")", " ()"))
	}
	role := "a standby"
	if p.isWitness() {
		role = "a witness"
	} else if p.Voter {
		role += " and etcd voter"
	}
	fmt.Fprintf(console.Err, "  Make %s (%s) %s.\n", p.Name, p.Address, role)
	if !p.seat.confirm || p.flags.Force {
		return nil
	}
	refusal := errhint.With(
		fmt.Errorf("--join: the removal of %s was not confirmed; nothing was changed", strings.Join(names, ", ")),
		"if the host is permanently lost, add --replace %s; otherwise start it first", strings.Join(names, ","))
	if !console.Interactive {
		terminal, err := os.Open("/dev/tty")
		if err != nil {
			return refusal
		}
		defer func() { _ = terminal.Close() }() // read-only
		console.In = terminal
	}
	if !console.agrees() {
		return refusal
	}
	return nil
}

// removals returns the changes that remove the lost members. They precede all changes of this host.
func (p *plan) removals(ctx context.Context, progress io.Writer) (changes []change) {
	for _, m := range p.seat.lost {
		changes = append(changes, change{"Removed " + m.Name + " from the cluster.", func() error {
			return p.withCluster(func(c *admin.Client, _ dcs.Store) error {
				err := remove(ctx, c, m.Name, progress)
				if err == nil && p.isWitness() { // strict mode must last while a server replaces another
					_, err = c.Shrink(ctx)
				}
				return err
			})
		}})
	}
	return changes
}

// remove waits until the key of a lost member has expired, and then removes it.
func remove(ctx context.Context, c *admin.Client, name string, progress io.Writer) error {
	ctx, cancel := context.WithTimeout(ctx, expiryTimeout)
	defer cancel()
	for start, next := time.Now(), time.Duration(0); ; {
		membership, err := c.Membership(ctx)
		if err != nil {
			return err
		}
		i := slices.IndexFunc(membership.Members, func(m admin.MemberInfo) bool { return m.Name == name })
		if i < 0 && membership.Error == "" {
			return nil
		}
		if i >= 0 && (membership.Members[i].Role == "" || membership.Members[i].Responds()) {
			_, err := c.RemoveMember(ctx, name) // it refuses a member that has returned
			return err
		}
		if waited := time.Since(start); waited >= next {
			fmt.Fprintf(progress, "Waiting for the registration of %s to expire, which takes up to ttl (%.0f s so far)...\n",
				name, waited.Seconds())
			next += requestTimeout
		}
		if !wait.Sleep(ctx, time.Second) {
			return fmt.Errorf("could not remove %s: its agent is still registered, but this host cannot reach it", name)
		}
	}
}

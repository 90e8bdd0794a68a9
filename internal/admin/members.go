package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/storedformat"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/dcs"
)

// Roles returns the role names that SelectMembers accepts (row L-08).
func Roles() []string {
	return []string{"leader", "primary", "standby-leader", "replica", "standby", "any"}
}

// SelectMembers returns the named members that have the given role, in the order of names. No names selects all
// members, and an empty role matches any. It returns an error if a name is unknown or no member has the role.
func SelectMembers(state *cluster.State, names []string, role string) ([]cluster.Member, error) {
	if len(names) == 0 {
		return filterByRole(state, state.Members, role)
	}
	var members []cluster.Member
	for _, name := range names {
		m, ok := state.Find(name)
		if !ok {
			return nil, errhint.With(fmt.Errorf("cluster %s has no member %q", state.Scope, name),
				"its members are: %s", cluster.JoinNames(state.Members))
		}
		members = append(members, m)
	}
	return filterByRole(state, members, role)
}

func filterByRole(state *cluster.State, members []cluster.Member, role string) ([]cluster.Member, error) {
	var match func(cluster.Member) bool
	switch role {
	case "", "any":
		return members, nil
	case "leader":
		match = state.IsLeader
	case "primary", "master":
		match = func(m cluster.Member) bool { return state.IsLeader(m) && m.Role != "standby_leader" }
	case "standby-leader", "standby_leader":
		match = func(m cluster.Member) bool { return state.IsLeader(m) && !cluster.IsPrimaryRole(m.Role) }
	case "replica", "standby":
		match = func(m cluster.Member) bool { return !state.IsLeader(m) }
	default:
		return nil, errhint.With(Invalidf("unknown role %q", role), "use one of: %s", strings.Join(Roles(), ", "))
	}
	matching := slices.DeleteFunc(slices.Clone(members), func(m cluster.Member) bool { return !match(m) })
	if len(matching) == 0 {
		return nil, errhint.With(fmt.Errorf("no %s among the members %s", role, cluster.JoinNames(members)),
			"to see the roles, run: pghactl list %s", state.Scope)
	}
	return matching, nil
}

// LeaderFirst orders the members for a request that any of them can serve. The leader comes first because it does not
// depend on another member.
func LeaderFirst(state *cluster.State) []cluster.Member {
	members := slices.DeleteFunc(slices.Clone(state.Members), state.IsLeader)
	if leader, ok := state.LeadingMember(); ok {
		return slices.Insert(members, 0, leader)
	}
	return members
}

// membershipStore is a Store whose servers can be listed and removed.
type membershipStore interface {
	Members(ctx context.Context) []dcs.StoreMember
	RemoveMember(ctx context.Context, id uint64) error
}

// Membership lists the members of a cluster and of its etcd. Its JSON form is documented output of pghactl.
type Membership struct {
	Cluster string       `json:"cluster"`
	Members []MemberInfo `json:"members"`
	// Error is set if the cluster's keys could not be read, for example because etcd has no quorum.
	Error string `json:"error,omitempty"`
	// Removed lists the members that were removed and have not registered since.
	Removed []string `json:"-"`
}

// MemberInfo describes a PostgreSQL member, an etcd member, or one of each with the same name.
type MemberInfo struct {
	Name string `json:"name"` // the ID of an etcd member that never started
	// Role is empty unless an agent is registered. State is then "missing" if the cluster still waits for one.
	Role  string `json:"role,omitempty"`
	State string `json:"state,omitempty"`
	Host  string `json:"host,omitempty"` // of a registered member
	// Etcd is "leader", "voter" or "learner", or empty if etcd has no such member.
	Etcd           string `json:"etcd,omitempty"`
	EtcdID         string `json:"etcd_id,omitempty"` // hexadecimal
	EtcdEndpoint   string `json:"etcd_endpoint,omitempty"`
	EtcdResponding bool   `json:"etcd_responding"`
}

const (
	etcdLearner   = "learner"
	notResponding = "not responding"
	unregistered  = "unregistered"
)

// Responds reports whether the member's agent is registered and responds.
func (m MemberInfo) Responds() bool {
	return m.Role != "" && m.State != notResponding && m.State != unregistered
}

// Membership returns the members, sorted by name. It fails only if neither the keys nor etcd's members can be read.
func (c *Client) Membership(ctx context.Context) (Membership, error) {
	out := Membership{Cluster: c.opts.Scope}
	state, err := c.Load(ctx) // first, so that the store ignores the servers of another etcd cluster
	if store, ok := c.opts.Store.(membershipStore); ok {
		for _, m := range store.Members(ctx) {
			if m.ID != 0 {
				out.Members = append(out.Members, describeEtcdMember(m))
			}
		}
	}
	switch {
	case err == nil:
		reports, _ := c.query(ctx, slowTimeout, state, state.Members, false)
		out.addAgents(state, reports)
	case len(out.Members) == 0, errors.As(err, new(*storedformat.Error)):
		return out, err
	default:
		out.Error = err.Error()
	}
	slices.SortStableFunc(out.Members, func(a, b MemberInfo) int { return cmp.Compare(a.Name, b.Name) })
	return out, nil
}

func describeEtcdMember(m dcs.StoreMember) MemberInfo {
	id := strconv.FormatUint(m.ID, 16)
	info := MemberInfo{
		Name:           cmp.Or(m.Name, id),
		Etcd:           "voter",
		EtcdID:         id,
		EtcdEndpoint:   m.Endpoint,
		EtcdResponding: m.Healthy,
	}
	switch {
	case m.Learner:
		info.Etcd = etcdLearner
	case m.Leader:
		info.Etcd = "leader"
	}
	return info
}

// addAgents adds the PostgreSQL members. reports has one element for each of state.Members.
func (ms *Membership) addAgents(state *cluster.State, reports []cluster.Report) {
	ms.Removed, _ = cluster.RemovedMembers.In(state.Snapshot)
	set := func(name, role, status string) *MemberInfo {
		i := slices.IndexFunc(ms.Members, func(m MemberInfo) bool { return m.Name == name })
		if i < 0 {
			i, ms.Members = len(ms.Members), append(ms.Members, MemberInfo{Name: name})
		}
		ms.Members[i].Role, ms.Members[i].State = role, status
		return &ms.Members[i]
	}
	for _, name := range state.MissingMembers() {
		set(name, "", "missing")
	}
	if state.Leader.Present {
		set(state.Leader.Name, "leader", unregistered)
	}
	for i, m := range state.Members {
		status := state.DisplayState(m)
		if reports[i].Reach >= cluster.Refused {
			status = notResponding
		}
		set(m.Name, state.DisplayRole(m), status).Host, _ = m.HostPort()
	}
}

// CheckRemoval returns the member with the given name or etcd ID. It returns an error if that member is running, or if
// etcd has no majority that could remove it and continue.
func (ms *Membership) CheckRemoval(name string) (MemberInfo, error) {
	found := slices.DeleteFunc(slices.Clone(ms.Members), func(m MemberInfo) bool {
		return m.Name != name && m.EtcdID != name
	})
	if len(found) != 1 || name == "" {
		return MemberInfo{}, errhint.With(
			fmt.Errorf("cluster %s has %d members named %q", ms.Cluster, len(found), name),
			"use a name or an etcd ID from: pghactl member list",
		)
	}
	m := found[0]
	switch {
	case m.Responds():
		return m, errhint.With(fmt.Errorf("the agent of member %s is running", m.Name),
			"stop it first: systemctl disable --now pgha-agent")
	case m.Role != "":
		return m, errhint.With(fmt.Errorf("the agent of member %s does not respond, but is still registered", m.Name),
			"if it has just stopped, retry after ttl; otherwise stop it: systemctl disable --now pgha-agent")
	case m.EtcdResponding:
		return m, errhint.With(fmt.Errorf("etcd member %s is running", m.Name),
			"stop it first: systemctl disable --now pgha-etcd")
	}
	voters, down := 0, []string{}
	for _, other := range ms.Members {
		if other.Etcd == "" || other.Etcd == etcdLearner {
			continue
		}
		voters++
		if !other.EtcdResponding {
			down = append(down, other.Name)
		}
	}
	// The member does not respond, so a majority of the current voters is also a majority of the remaining ones.
	if m.Etcd != "" && voters-len(down) <= voters/2 {
		return m, errhint.With(
			fmt.Errorf("etcd has no majority: %d of %d voters do not respond (%s)",
				len(down), voters, strings.Join(down, ", ")),
			"start another etcd member, or see \"Two hosts are lost\" in "+
				"/usr/share/doc/pgha/docs/how-to/disaster-recovery.md")
	}
	if ms.Error != "" {
		return m, errors.New(ms.Error) // its agent may be running
	}
	return m, nil
}

// expirySlack is how long after its ttl the store may take to delete a key.
const expirySlack = 5 * time.Second

// MembershipAfterStop is like Membership. If the agent of the member with the given name or etcd ID is registered but
// does not respond, it first waits until the key of a stopped agent would have expired.
func (c *Client) MembershipAfterStop(ctx context.Context, name string) (Membership, error) {
	membership, err := c.Membership(ctx)
	i := slices.IndexFunc(membership.Members, func(m MemberInfo) bool { return m.Name == name || m.EtcdID == name })
	if err != nil || i < 0 || membership.Members[i].Role == "" || membership.Members[i].Responds() {
		return membership, err
	}
	state, err := c.Load(ctx)
	if err != nil {
		return membership, err
	}
	name = membership.Members[i].Name
	ttl := state.Config.TTL()
	c.Noticef("the agent of %s does not respond; waiting up to %s for its registration to expire", name, ttl)
	err = c.waitForState(ctx, ttl+expirySlack, func(now *cluster.State) (string, bool, error) {
		_, registered := now.Find(name)
		return "it is still registered", !registered && now.Leader.Name != name, nil
	})
	if err != nil && !errors.Is(err, ErrTimeout) { // CheckRemoval explains a registration that is being renewed
		return membership, err
	}
	return c.Membership(ctx)
}

// RemoveMember checks again that a member may be removed, records that it is no longer expected, and removes it from
// etcd's membership. The leader updates the synchronous standbys, the failsafe list and the replication slots itself.
func (c *Client) RemoveMember(ctx context.Context, name string) (MemberInfo, error) {
	membership, err := c.Membership(ctx)
	if err != nil {
		return MemberInfo{}, err
	}
	m, err := membership.CheckRemoval(name)
	if err != nil {
		return m, err
	}
	_, err = cluster.RemovedMembers.Update(ctx, c.opts.Store, func(names *[]string) {
		*names = append(slices.DeleteFunc(*names, cluster.SameMember(m.Name)), m.Name)
	})
	if err == nil {
		c.Record(ctx, "remove the member "+m.Name, "")
	}
	store, ok := c.opts.Store.(membershipStore)
	if err != nil || !ok || m.Etcd == "" {
		return m, err
	}
	id, err := strconv.ParseUint(m.EtcdID, 16, 64)
	if err != nil {
		return m, err
	}
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	// etcd can pause while it closes its connections to a lost member, and a removal can be repeated.
	err = store.RemoveMember(ctx, id)
	for errors.Is(err, dcs.ErrUnavailable) && wait.Sleep(ctx, time.Second) {
		err = store.RemoveMember(ctx, id)
	}
	if err != nil {
		return m, errhint.With(err, "check the members before you retry: pghactl member list")
	}
	c.Record(ctx, "remove "+m.Name+" from etcd", "etcd ID "+m.EtcdID)
	return m, nil
}

package admin

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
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

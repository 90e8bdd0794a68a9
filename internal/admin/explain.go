package admin

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/parallel"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/restapi"
	"github.com/pgha/pgha/internal/restapi/client"
)

// Explain queries members in parallel for their most recent decisions, at most limit for each. The result is in the
// order of members.
func (c *Client) Explain(
	ctx context.Context, state *cluster.State, members []cluster.Member, limit int,
) []cluster.Report {
	return parallel.Map(members, func(m cluster.Member) cluster.Report { return c.explainMember(ctx, state, m, limit) })
}

func (c *Client) explainMember(ctx context.Context, state *cluster.State, m cluster.Member, limit int) cluster.Report {
	r := cluster.Report{Member: m.Name, Role: state.DisplayRole(m), State: state.DisplayState(m)}
	r.Decisions = []restapi.Decision{}
	if m.CannotStart != "" {
		r.Error = "its agent cannot start: " + m.CannotStart
		return r
	}
	doc, err := c.why(ctx, m, limit)
	r.Reach = reachOf(err)
	switch {
	case err == nil && doc.Name != "" && doc.Name != m.Name && !state.WithoutStore():
		r.Reach = cluster.Refused // the address of a former pod has been reused
		r.Error = "the agent at its address is " + doc.Name
	case err == nil:
		r.Reachable = true
		r.Explanation = doc.Explanation
		r.Cluster = doc.Cluster
		r.Deployment = doc.Deployment
		slices.Reverse(r.Decisions)
		r.Decisions = r.Decisions[:min(limit, len(r.Decisions))]
	case r.Reach == cluster.Reached && !m.IsPgha():
		r.Reachable = true
		r.Error = "this member runs Patroni, which does not report its decisions"
	default:
		if failure, ok := errors.AsType[*client.Error](err); ok {
			failure.URL, _ = client.Base(m.APIURL) // the path means nothing to an operator
		}
		r.Error = err.Error()
		r.Hint = errhint.Of(err)
	}
	if r.Reach == cluster.Reached && (state.WithoutStore() || m.IsPgha() && !r.Steady()) {
		r.Status, _ = c.MemberStatus(ctx, m) // it only adds details
	}
	if state.WithoutStore() {
		r.Role = cmp.Or(r.Status.Role, "unknown")
		r.State = string(cmp.Or(r.Status.State, election.StateUnknown))
	}
	if r.Reach >= cluster.Refused {
		r.State = "not responding"
	}
	return r
}

// reachOf classifies the result of a request to an agent.
func reachOf(err error) cluster.Reach {
	response, responded := errors.AsType[*ResponseError](err)
	failure, failed := errors.AsType[*client.Error](err)
	switch {
	case responded && (response.Status == http.StatusUnauthorized || response.Status == http.StatusForbidden):
		return cluster.Rejected
	case !failed:
		return cluster.Reached
	case failure.Kind == client.KindRefused:
		return cluster.Refused
	case failure.Kind <= client.KindName:
		return cluster.TimedOut
	default:
		return cluster.Rejected
	}
}

// Discover builds a member list without the consensus store, for use with Explain. It contains the agents at the
// given addresses (URLs or HOST:PORT), and the members that they last observed or have in their failsafe lists (row
// D-72). The list is sorted by name; an agent that does not respond is named by its address.
func (c *Client) Discover(ctx context.Context, addresses []string) *cluster.State {
	ctx, cancel := context.WithTimeout(ctx, slowTimeout)
	defer cancel()
	found := parallel.Map(addresses, func(address string) []restapi.KnownMember {
		if !strings.Contains(address, "://") {
			address = "http://" + address
		}
		return c.peersOf(ctx, address)
	})
	byName := map[string]cluster.Member{}
	for _, known := range slices.Concat(found...) {
		m := byName[known.Name]
		m.Name = known.Name
		m.PghaVersion = "unknown"
		m.State = election.StateUnknown
		m.APIURL, m.ConnURL = cmp.Or(m.APIURL, known.APIURL), cmp.Or(m.ConnURL, known.ConnURL)
		byName[m.Name] = m
	}
	for name, m := range byName { // another agent may have supplied the name of an address that does not respond
		if name != m.APIURL {
			delete(byName, m.APIURL)
			delete(byName, strings.TrimSuffix(m.APIURL, "/patroni"))
		}
	}
	state := &cluster.State{Scope: c.opts.Scope}
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		state.Members = append(state.Members, byName[name])
	}
	return state
}

// peersOf returns the agent at url, followed by the members that it reports.
func (c *Client) peersOf(ctx context.Context, url string) []restapi.KnownMember {
	var agent cluster.Member
	agent.Name, agent.APIURL = url, url
	why, _ := c.why(ctx, agent, 1) // Explain reports an agent that does not respond
	peers := []restapi.KnownMember{{Name: cmp.Or(why.Name, url), APIURL: url}}
	if why.Cluster != nil {
		return append(peers, slices.DeleteFunc(why.Cluster.Members,
			func(m restapi.KnownMember) bool { return m.Missing })...)
	}
	failsafe, _ := GetPublic[map[string]string](ctx, c, agent, "/failsafe") // missing unless the mode is on
	for name, url := range failsafe {
		peers = append(peers, restapi.KnownMember{Name: name, APIURL: url})
	}
	return peers
}

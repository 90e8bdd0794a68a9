package admin

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/restapi"
	"github.com/pgha/pgha/internal/restapi/client"
)

// Explanation holds a member's recent decisions, or the reason why they are unavailable. Its JSON form is documented
// output of pghactl.
type Explanation struct {
	Member    string               `json:"member"`
	Role      string               `json:"role"`
	State     string               `json:"state"`
	Reachable bool                 `json:"reachable"`
	Now       *restapi.CurrentRule `json:"now,omitempty"` // the rule that currently applies
	Error     string               `json:"error,omitempty"`
	FailoverState
	Decisions []cluster.Decision `json:"decisions"` // newest first

	noResponse bool
	known      *restapi.KnownCluster
	status     client.PeerStatus // only without the store
}

// Steady reports whether the member is in the settled state of its role, with nothing to wait for.
func (e Explanation) Steady() bool { return e.Now != nil && strings.HasSuffix(e.Now.Rule, ".steady") }

// report returns e for cluster.View.AddLive.
func (e Explanation) report() cluster.Report {
	r := cluster.Report{
		Member: e.Member, NoResponse: e.noResponse, Now: e.Now, Decisions: e.Decisions, Cluster: e.known,
		Status: e.status,
	}
	if !e.Reachable {
		r.Error = e.Error
	}
	return r
}

// FailoverState is a member's freeze, vote, failsafe promise and synchronous standby set.
type FailoverState struct {
	Frozen     *Freeze             `json:"frozen,omitempty"`
	LostLeader int64               `json:"lost_leader,omitempty"`
	PromiseMS  int64               `json:"promise_remaining_ms,omitempty"`
	Sync       *restapi.SyncStatus `json:"sync,omitempty"`
}

// Freeze describes a standby that has stopped receiving WAL in order to vote.
type Freeze struct {
	Epoch          uint64            `json:"epoch"`
	LeaderRevision int64             `json:"leader_revision"`
	AgeMS          int64             `json:"age_ms"`
	Proven         bool              `json:"proven"`
	Voted          bool              `json:"voted"`
	Timeline       election.Timeline `json:"timeline,omitempty"`
	LSN            TextLSN           `json:"lsn,omitempty"`
}

// TextLSN is a WAL position that is decoded from a number, as agents send it, and encoded in PostgreSQL's notation.
type TextLSN election.LSN

// MarshalJSON encodes the position as a string such as "0/3000060".
func (l TextLSN) MarshalJSON() ([]byte, error) { return json.Marshal(election.LSN(l).String()) }

// UnmarshalJSON decodes the position from a number.
func (l *TextLSN) UnmarshalJSON(data []byte) error {
	if err := json.Unmarshal(data, (*uint64)(l)); err != nil {
		return fmt.Errorf("invalid WAL position %s: %w", data, err)
	}
	return nil
}

// Explain queries members in parallel for their most recent decisions, at most limit for each. The result is in the
// order of members, or sorted by name if state comes from Discover.
func (c *Client) Explain(ctx context.Context, state *cluster.State, members []cluster.Member, limit int) []Explanation {
	explanations := make([]Explanation, len(members))
	var wg sync.WaitGroup
	for i, m := range members {
		wg.Go(func() { explanations[i] = c.explainMember(ctx, state, m, limit) })
	}
	wg.Wait()
	if state.WithoutStore() { // the names come from the responses
		slices.SortFunc(explanations, func(a, b Explanation) int { return strings.Compare(a.Member, b.Member) })
	}
	return explanations
}

func (c *Client) explainMember(ctx context.Context, state *cluster.State, m cluster.Member, limit int) Explanation {
	e := Explanation{
		Member: m.Name, Role: state.DisplayRole(m), State: state.DisplayState(m), Decisions: []cluster.Decision{},
	}
	if m.CannotStart != "" {
		e.Error = "its agent cannot start: " + m.CannotStart
		return e
	}
	if state.WithoutStore() {
		e.Role = "unknown"
		if status, err := c.MemberStatus(ctx, m); err == nil {
			e.Role = status.Role
			e.State = string(status.State)
			e.status = status
		}
	}
	var doc struct {
		Name string              `json:"name"`
		Now  restapi.CurrentRule `json:"now"`
		FailoverState
		Decisions []cluster.Decision    `json:"decisions"` // oldest first
		Cluster   *restapi.KnownCluster `json:"cluster"`
	}
	if err := c.getJSON(ctx, m, "/pgha/why", &doc); err != nil {
		e.Error = err.Error()
		if failure, ok := errors.AsType[*client.Error](err); ok && failure.Kind <= client.KindName {
			e.noResponse, e.State = true, "not responding"
		}
		if _, responded := errors.AsType[*ResponseError](err); responded && !m.IsPgha() {
			e.Reachable, e.Error = true, "this member runs Patroni, which does not report its decisions"
		}
		return e
	}
	e.Reachable = true
	e.FailoverState = doc.FailoverState
	e.known = doc.Cluster
	if doc.Name != "" {
		e.Member = doc.Name
	}
	if doc.Now.Rule != "" {
		e.Now = &doc.Now
	}
	for _, d := range slices.Backward(doc.Decisions[max(0, len(doc.Decisions)-limit):]) {
		d.At = d.At.UTC()
		e.Decisions = append(e.Decisions, d)
	}
	return e
}

// Discover builds a member list without the consensus store, for use with Explain. It contains the agents at the
// given addresses (URLs or HOST:PORT), and the members that they last observed or have in their failsafe lists (row
// D-72). The list is sorted by name; an agent that does not respond is named by its address.
func (c *Client) Discover(ctx context.Context, addresses []string) *cluster.State {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	found := make([][]restapi.KnownMember, len(addresses))
	var wg sync.WaitGroup
	for i, address := range addresses {
		if !strings.Contains(address, "://") {
			address = "http://" + address
		}
		wg.Go(func() { found[i] = c.peersOf(ctx, address) })
	}
	wg.Wait()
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
	var why restapi.WhyDocument
	_ = c.getJSON(ctx, agent, "/pgha/why?last=1", &why) // Explain reports an agent that does not respond
	peers := []restapi.KnownMember{{Name: cmp.Or(why.Name, url), APIURL: url}}
	if why.Cluster != nil {
		return append(peers, slices.DeleteFunc(why.Cluster.Members,
			func(m restapi.KnownMember) bool { return m.Missing })...)
	}
	var failsafe map[string]string
	if c.getJSON(ctx, agent, "/failsafe", &failsafe) == nil {
		for name, url := range failsafe {
			peers = append(peers, restapi.KnownMember{Name: name, APIURL: url})
		}
	}
	return peers
}

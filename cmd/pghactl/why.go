package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"github.com/pgha/pgha/internal/cluster"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/restapi"
	"github.com/pgha/pgha/internal/restapi/client"
)

// memberWhy is what one member answered, or why it did not.
type memberWhy struct {
	Member    string               `json:"member"`
	Role      string               `json:"role"`
	State     string               `json:"state"`
	Reachable bool                 `json:"reachable"`
	Now       *restapi.CurrentRule `json:"now,omitempty"` // the plan in force
	Error     string               `json:"error,omitempty"`
	commitments
	Decisions []cluster.Decision `json:"decisions"` // newest first
}

// errNoWhy says that the member is run by a Patroni, which does not tell.
var errNoWhy = errors.New("this member is not run by pgha and keeps no decisions")

func newWhyCmd(a *app) *cobra.Command {
	var last int
	var addresses []string
	cmd := &cobra.Command{
		Use:   "why [CLUSTER] [MEMBER…]",
		Short: "Say what each member decided last, and why",
		Long: `Ask each member for its last decisions: the rule, the reason in words, and what would change it.

All members are asked at the same time. One that does not answer is shown as such: that is an answer too.
If the consensus store is out of reach, an agent's own configuration file (-c) or --agent says whom to ask.
The rules are explained in docs/rules.md.`,
		Example: `  pghactl why
  pghactl why demo b --last 10
  pghactl why demo -o json
  pghactl why --agent 10.0.0.1:8008`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if last < 1 {
				return usagef("--last needs a positive number")
			}
			return a.runWhy(cmd.Context(), args, last, addresses)
		},
		ValidArgsFunction: a.memberArgs,
	}
	cmd.Flags().IntVarP(&last, "last", "n", 3, "how many decisions of each member")
	cmd.Flags().StringSliceVar(&addresses, "agent", nil, "ask the agents at these addresses, HOST:PORT, and not the store")
	return cmd
}

func (a *app) runWhy(ctx context.Context, args []string, last int, addresses []string) error {
	s, c, members, err := a.whyMembers(ctx, args, addresses)
	if err != nil {
		return err
	}
	defer s.close()
	answers := s.askWhy(ctx, c, members, last)
	if a.out.structured() {
		err := encode(a.env.stdout, a.out.format, struct {
			Cluster string      `json:"cluster"`
			Members []memberWhy `json:"members"`
		}{c.Scope, answers})
		if err != nil {
			return err
		}
	} else {
		for i, answer := range answers {
			if i > 0 {
				fmt.Fprintln(a.env.stdout)
			}
			printWhy(a.env.stdout, answer)
		}
	}
	for _, answer := range answers {
		if answer.Reachable {
			return nil
		}
	}
	return withHint(errors.New("no member answered"),
		"run it on a machine that reaches the members' REST API, or read the agents' logs: they have the same lines")
}

// whyMembers finds whom to ask. Without the consensus store, which is when one most wants to know,
// the agent whose configuration file this is knows its peers.
func (a *app) whyMembers(ctx context.Context, args, addresses []string) (*session, *cluster.State, []cluster.Member, error) {
	if len(addresses) > 0 {
		if len(args) > 0 {
			return nil, nil, nil, usagef("--agent says whom to ask; name no cluster or member besides")
		}
		return a.agentsAt(ctx, addresses)
	}
	s, c, names, err := a.connectMembers(ctx, args)
	if err == nil {
		members, err := pickMembers(c, names, "")
		if err != nil {
			s.close()
			return nil, nil, nil, err
		}
		return s, c, members, nil
	}
	if base, failed := a.global.resolve(a.env, ""); failed == nil && base.ownAPI != "" && errors.Is(err, dcs.ErrUnavailable) {
		a.env.say("%s", err)
		a.env.say("asking the agent at %s and the peers it knows of instead", base.ownAPI)
		return a.agentsAt(ctx, []string{base.ownAPI})
	}
	return nil, nil, nil, err
}

// agentsAt makes members of addresses, and of the peers in the failsafe list of the first one that
// has one (row D-72).
func (a *app) agentsAt(ctx context.Context, addresses []string) (*session, *cluster.State, []cluster.Member, error) {
	st, err := a.global.resolve(a.env, "")
	if err != nil {
		return nil, nil, nil, err
	}
	s, err := a.open(ctx, st)
	if err != nil {
		return nil, nil, nil, err
	}
	c := &cluster.State{Scope: st.scope}
	byURL := map[string]cluster.Member{}
	for _, address := range addresses {
		if !strings.Contains(address, "://") {
			address = "http://" + address
		}
		m := cluster.Member{Member: election.Member{Name: address, APIURL: address, PghaVersion: "unknown", State: election.StateUnknown}}
		byURL[strings.TrimSuffix(address, "/patroni")] = m
		var peers map[string]string
		if s.askJSON(ctx, m, "/failsafe", &peers) != nil {
			continue // it has no list, or does not answer at all, which is seen below
		}
		for name, peer := range peers {
			byURL[strings.TrimSuffix(peer, "/patroni")] = cluster.Member{Member: election.Member{Name: name, APIURL: peer, PghaVersion: "unknown", State: election.StateUnknown}}
		}
	}
	for _, key := range sortedKeys(byURL) {
		c.Members = append(c.Members, byURL[key])
	}
	return s, c, c.Members, nil
}

// askWhy asks members in parallel; the answers keep the order of the members.
func (s *session) askWhy(ctx context.Context, c *cluster.State, members []cluster.Member, last int) []memberWhy {
	answers := make([]memberWhy, len(members))
	var group errgroup.Group
	for i, m := range members {
		group.Go(func() error {
			answer := memberWhy{Member: m.Name, Role: c.DisplayRole(m), State: c.DisplayState(m), Decisions: []cluster.Decision{}}
			if m.CannotStart != "" {
				answer.Error = "its agent cannot start: " + m.CannotStart
				answers[i] = answer
				return nil
			}
			if c.WithoutStore() {
				s.askRole(ctx, m, &answer)
			}
			doc, err := s.whyOf(ctx, m)
			if doc.Name != "" {
				answer.Member = doc.Name
			}
			answer.Reachable = err == nil || errors.Is(err, errNoWhy)
			if err != nil {
				answer.Error = err.Error()
			}
			if doc.Now.Rule != "" {
				answer.Now = &doc.Now
			}
			answer.commitments = doc.commitments
			answer.Decisions = append(answer.Decisions, doc.Decisions[:min(last, len(doc.Decisions))]...)
			answers[i] = answer
			return nil
		})
	}
	// The functions above keep their errors in the answers.
	_ = group.Wait()
	if c.WithoutStore() { // the names are known only now
		slices.SortFunc(answers, func(a, b memberWhy) int { return strings.Compare(a.Member, b.Member) })
	}
	return answers
}

// askRole fills in what the store would have told.
func (s *session) askRole(ctx context.Context, m cluster.Member, answer *memberWhy) {
	answer.Role = "unknown"
	if st, err := s.statusOf(ctx, m); err == nil {
		answer.Role, answer.State = st.Role, string(st.State)
	}
}

// whyDocument is the body of GET /pgha/why.
type whyDocument struct {
	Name string              `json:"name"`
	Now  restapi.CurrentRule `json:"now"`
	commitments
	Decisions []cluster.Decision `json:"decisions"`
}

// whyOf asks one member for its plan and its decisions, and puts the newest first.
func (s *session) whyOf(ctx context.Context, m cluster.Member) (whyDocument, error) {
	var doc whyDocument
	err := s.askJSON(ctx, m, "/pgha/why", &doc)
	var status *statusError
	if errors.As(err, &status) && !m.IsPgha() {
		return whyDocument{}, errNoWhy
	}
	if err != nil {
		return whyDocument{}, err
	}
	slices.Reverse(doc.Decisions)
	for i := range doc.Decisions {
		doc.Decisions[i].At = doc.Decisions[i].At.UTC()
	}
	return doc, nil
}

func printWhy(w io.Writer, answer memberWhy) {
	fmt.Fprintf(w, "%s (%s, %s)\n", answer.Member, titleRole(answer.Role), answer.State)
	if answer.Error != "" {
		paragraph(w, "  no answer: ", answer.Error)
		return
	}
	if now := answer.Now; now != nil {
		paragraph(w, "  now  ", fmt.Sprintf("%s (for %s)", now.Rule, roundDuration(time.Duration(now.AgeMS)*time.Millisecond)))
		paragraph(w, "    ", now.Reason)
		for _, p := range now.Problems {
			paragraph(w, "    problem: ", p)
		}
	}
	answer.print(w)
	if len(answer.Decisions) == 0 {
		fmt.Fprintln(w, "  no decision yet")
	}
	for _, d := range answer.Decisions {
		paragraph(w, "  "+d.At.Format("2006-01-02 15:04:05.000")+"  ", d.Rule)
		paragraph(w, "    ", d.Reason)
		for _, action := range d.Actions {
			paragraph(w, "    did: ", action)
		}
		if d.Result != "" {
			paragraph(w, "    result: ", d.Result)
		}
		if d.Change != "" {
			paragraph(w, "    would change: ", d.Change)
		}
	}
	if answer.Now != nil {
		printUpkeep(w, answer.Now.Upkeep)
	}
}

// printUpkeep names what the agent looks after beside its decisions: when it does, and how long ago it did.
func printUpkeep(w io.Writer, all []restapi.UpkeepStatus) {
	var scopes []string
	words := map[string][]string{}
	for _, u := range all {
		what := u.Name
		if u.AgeMS > 0 {
			what += fmt.Sprintf(" (%s ago", roundDuration(time.Duration(u.AgeMS)*time.Millisecond))
			if u.Failure != "" {
				what += ", failed: " + u.Failure
			}
			what += ")"
		}
		if len(words[u.Scope]) == 0 {
			scopes = append(scopes, u.Scope)
		}
		words[u.Scope] = append(words[u.Scope], what)
	}
	for _, scope := range scopes {
		fmt.Fprintln(w, "  "+cmp.Or(scope, "beside"))
		paragraph(w, "    ", strings.Join(words[scope], ", "))
	}
}

// These bound what "list" waits for the members' own words: the table is worth more. Where the store shows
// nothing wrong it is only a question whether a member knows better.
const (
	explainTimeout = 1500 * time.Millisecond
	greetTimeout   = time.Second
)

// explain asks the members, and adds what they report to the problems.
func (s *session) explain(ctx context.Context, v *cluster.View) {
	limit := greetTimeout
	for _, p := range v.Problems {
		if p.Severity != cluster.SeverityNotice {
			limit = explainTimeout
		}
	}
	var members []cluster.Member
	for _, m := range v.Source.Members {
		if m.IsPgha() && m.APIURL != "" {
			members = append(members, m)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var reports []cluster.Report
	for _, answer := range s.askWhy(ctx, v.Source, members, 1) {
		reports = append(reports, cluster.Report{Member: answer.Member, Error: answer.Error, Now: answer.Now, Decisions: answer.Decisions})
	}
	v.AddReports(reports)
}

// statusOf asks one member how it is. It answers with the body whatever the state is (row R-034).
func (s *session) statusOf(ctx context.Context, m cluster.Member) (client.PeerStatus, error) {
	r, err := s.ask(ctx, m, http.MethodGet, "/patroni", nil)
	if err != nil {
		return client.PeerStatus{}, err
	}
	st, ok := client.ParsePeer(r.Body)
	if !ok {
		return st, fmt.Errorf("answer of member %s to /patroni: no JSON object", m.Name)
	}
	return st, nil
}

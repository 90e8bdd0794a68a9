package restapi

import (
	"bytes"
	"cmp"
	"encoding/json"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/account"
)

// describeActor adds the origin of r and the client's claims to an authorized actor. Only a member can vouch for an
// account, as the web UI does.
func (s *settings) describeActor(r *http.Request, a account.Actor) account.Actor {
	claims, _ := url.ParseQuery(r.Header.Get(api.ActorHeader)) // the valid part is enough
	claim := func(name string) string { return api.CleanRequester(claims.Get(name)) }
	a.From, _, _ = net.SplitHostPort(r.RemoteAddr) // RemoteAddr always has this form
	a.ClaimedUser, a.Via = claim("user"), cmp.Or(claim("via"), "REST API")
	if claim("account") != "" && s.isMember(r) {
		a.Account, a.From = claim("account"), claim("from")
		a.Credential = ""
	}
	return a
}

// OnChange makes the server report each change to record, which must not block. It must be called before Start.
func (s *Server) OnChange(record func(api.Change)) { s.onChange = record }

// recordChange reports a request. An empty action stands for that of its route.
func (s *Server) recordChange(r *http.Request, action, detail string, outcome api.Outcome) {
	member := s.node.State().Name
	action = cmp.Or(action, s.route(r).action)
	if action != "" && outcome != api.OutcomeNotNeeded {
		actor, _ := account.ActorOf(r.Context())
		host, _, _ := net.SplitHostPort(r.RemoteAddr) // RemoteAddr always has this form
		actor.From = cmp.Or(actor.From, host)
		action = strings.ReplaceAll(action, "$member", member)
		s.onChange(api.Change{Actor: actor, Action: action, Detail: detail, Member: member, Outcome: outcome})
	}
}

// describeBody returns the fields of a request that are known to hold no secret. Like the decoders of the handlers, it
// ignores the case of their names.
func describeBody(body []byte) string {
	harmless := strings.Fields(`force from-leader from_leader from_remote member name params restart_pending role
		schedule scheduled_at through without_poolers`)
	var all fields
	_ = json.NewDecoder(bytes.NewReader(body)).Decode(&all) // like the handlers, it ignores what follows the object
	var parts []string
	for name, value := range all {
		var text string
		if json.Unmarshal(value, &text) != nil {
			text = string(value)
		}
		if slices.Contains(harmless, strings.ToLower(name)) && text != "" && text != "false" {
			parts = append(parts, name+"="+clip(text))
		}
	}
	slices.Sort(parts)
	return strings.Join(parts, " ")
}

// RouteInfo describes who may use a route, and how the audit trail names its requests.
type RouteInfo struct {
	Access api.Access
	Role   account.Role
	Action string
}

// Routes returns all routes by method and path. The method of a mounted handler's changes is given as POST.
func (s *Server) Routes() map[string]RouteInfo {
	all := map[string]RouteInfo{}
	add := func(key string, e endpoint) {
		if e.access != 0 {
			all[key] = RouteInfo{e.access, e.role, e.action}
		}
	}
	for key, e := range s.routes {
		add(key, e)
	}
	for _, m := range s.mounts {
		add("GET "+m.path, m.get)
		add("POST "+m.path, m.change)
	}
	return all
}

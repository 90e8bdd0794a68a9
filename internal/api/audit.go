package api

import (
	"net/url"
	"strings"
	"unicode"

	"github.com/pgha/pgha/internal/base/account"
)

// Change is a client's attempt to change something.
type Change struct {
	account.Actor
	// Action begins with a regular verb in the infinitive, as in "switch over from a to b".
	Action string `json:"action"`
	Detail string `json:"detail,omitempty"`
	// Member is the agent that served a request, and Outcome its result. Both are empty for a write to the store.
	Member  string  `json:"member,omitempty"`
	Outcome Outcome `json:"outcome,omitempty"`
}

// ActorHeader is the request header in which a client reports for whom it acts.
const ActorHeader = "Pgha-Actor"

// FormatActor returns the value of ActorHeader.
func FormatActor(a account.Actor) string {
	return url.Values{"account": {a.Account}, "user": {a.ClaimedUser}, "from": {a.From}, "via": {a.Via}}.Encode()
}

// maxRequester limits the length of the name of a requester, in runes.
const maxRequester = 80

// CleanRequester shortens the name of a requester and removes unprintable characters.
func CleanRequester(name string) string {
	runes := []rune(strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return -1
		}
		return r
	}, name))
	return string(runes[:min(len(runes), maxRequester)])
}

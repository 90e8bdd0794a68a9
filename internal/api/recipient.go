package api

import (
	"fmt"
	"net/url"
	"strings"

	"github.com/pgha/pgha/internal/base/safetext"
)

// RecipientHeader is the request header that names the agent for which a request is meant. A request without it, such
// as that of a load balancer or of patronictl, is served by any agent.
//
// An address does not identify an agent: restapi.connect_address may be wrong, and the address of a former member may
// have been reassigned. pgha's own clients therefore name the recipient of each request.
const RecipientHeader = "Pgha-Recipient"

// CodeMisdirected is the Failure code with which an agent refuses a request for another one. The status is 421.
const CodeMisdirected = "misdirected"

// maxShownName limits the bytes of a name in the result of Mismatch.
const maxShownName = 200

// Recipient identifies an agent. An empty field is unknown, and matches any value.
type Recipient struct{ Cluster, Member string }

// Encode returns the value of RecipientHeader.
func (r Recipient) Encode() string {
	return url.Values{"cluster": {r.Cluster}, "member": {r.Member}}.Encode()
}

// Mismatch describes the agent actual if it is not r, and otherwise returns "".
func (r Recipient) Mismatch(actual Recipient) string {
	differ := func(a, b string) bool { return a != "" && b != "" && a != b }
	clip := func(name string) string { return safetext.Truncate(name, maxShownName) }
	switch {
	case differ(strings.Trim(r.Cluster, "/"), strings.Trim(actual.Cluster, "/")): // as in the keys of the store
		return fmt.Sprintf("the agent at this address belongs to cluster %s, not %s", clip(actual.Cluster), clip(r.Cluster))
	case differ(r.Member, actual.Member):
		return fmt.Sprintf("the agent at this address is member %s, not %s", clip(actual.Member), clip(r.Member))
	}
	return ""
}

package api

import (
	"context"
	"net/http"

	"github.com/pgha/pgha/internal/base/account"
)

// Route describes the handler of a feature.
type Route struct {
	// Path is served with everything below it, unless another route has a longer path that matches.
	Path string
	// Get is the access level of GET. Change is that of all other methods except HEAD and OPTIONS, which remain health
	// checks. Methods without a level are refused with 405.
	Get, Change Access
	// Role is the least role that a named account needs at the level Admin. Empty means administrator.
	Role account.Role
	// Action names a change in the audit trail, as in Change. $member stands for this member. It is empty only for
	// checks that change nothing and for traffic between members.
	Action  string
	Handler http.Handler
}

// Recorded reports whether the changes of r go to the audit trail.
func (r Route) Recorded() bool { return r.Change == Admin && r.Action != "" }

type noteKey struct{}

// ChangeNote is what a mounted handler reports about its request.
type ChangeNote struct {
	Unchanged      bool
	Action, Detail string
}

// WithChangeNote returns a context through which NoChange and DescribeChange fill note.
func WithChangeNote(ctx context.Context, note *ChangeNote) context.Context {
	return context.WithValue(ctx, noteKey{}, note)
}

// NoChange lets a mounted handler report that the request of ctx needs no record, for example as a dry run.
func NoChange(ctx context.Context) {
	if n, ok := ctx.Value(noteKey{}).(*ChangeNote); ok {
		n.Unchanged = true
	}
}

// DescribeChange lets a mounted handler set the action or the detail of its request's record. An empty one keeps the
// default. They must not contain secrets.
func DescribeChange(ctx context.Context, action, detail string) {
	if n, ok := ctx.Value(noteKey{}).(*ChangeNote); ok {
		n.Action = action
		n.Detail = detail
	}
}

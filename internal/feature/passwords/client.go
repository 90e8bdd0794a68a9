package passwords

import (
	"context"
	"errors"
	"strings"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
)

// RequestRotation has the leader change a password.
func RequestRotation(ctx context.Context, c *admin.Client, state *cluster.State, req RotateRequest) (Rotation, error) {
	if leader, found := state.Find(state.Leader.Name); found && req.Password != "" &&
		!strings.HasPrefix(leader.APIURL, "https:") {
		return Rotation{}, errhint.With(
			errors.New("the REST API has no TLS, so the password would be sent in clear text"),
			"omit --password-file to generate a password, or set pgha.tls",
		)
	}
	return admin.PostToLeader[Rotation](ctx, c, state, RotateTimeout, RotatePath, req)
}

package restore

import (
	"context"

	"github.com/pgha/pgha/internal/election"
)

// WithdrawRequest abandons the restore with the given ID if it has not begun, even if ctx has ended. It reports whether
// it did. The write fails if the member begins at the same time.
func (c Client) WithdrawRequest(ctx context.Context, id int64) bool {
	ctx = context.WithoutCancel(ctx)
	state, err := c.Admin.Load(ctx)
	if err != nil || state.Restore.ID != id || state.Restore.Phase != election.RestoreRequested {
		return false
	}
	r := state.Restore
	r.Phase, r.Accept = election.RestoreAbandoned, false
	return c.write(ctx, r) == nil
}

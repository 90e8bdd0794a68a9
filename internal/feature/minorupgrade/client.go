package minorupgrade

import (
	"context"
	"fmt"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
)

// InstalledVersion returns the version of the PostgreSQL programs on a member, such as 150004, or zero if the agent
// cannot run them.
func InstalledVersion(ctx context.Context, c *admin.Client, m cluster.Member) (int, error) {
	installed, err := admin.GetPublic[Installed](ctx, c, m, InstalledPath)
	if err != nil {
		return 0, fmt.Errorf("could not read the installed version of member %s: %w", m.Name, err)
	}
	return installed.Version, nil
}

package repo

import (
	"context"

	"github.com/pgha/pgha/internal/postgres/proc"
)

// Upgrader is a Tool whose repositories can hold successive major versions of one cluster.
type Upgrader interface {
	// Upgrade starts a new archive in each repository for the running primary. The caller must be sure that the primary
	// succeeds the database system that the repositories hold.
	Upgrade(ctx context.Context) error
}

func (p *pgBackRest) Upgrade(ctx context.Context) error {
	return p.runConnected(ctx, proc.Cmd{Args: []string{"stanza-upgrade"}})
}

package agentcmd

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// connectExactly opens a superuser session. It fails where Server.Connect would replace a named database with another.
func (p *parts) connectExactly(ctx context.Context, database string) (*pgx.Conn, error) {
	conn, err := p.pg.Connect(ctx, database)
	if err == nil && database != "" && conn.Config().Database != database {
		_ = conn.Close(ctx) // it was not used
		return nil, fmt.Errorf("database %q no longer accepts connections", database)
	}
	return conn, err
}

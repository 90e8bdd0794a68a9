package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pgha/pgha/internal/cluster"
	"github.com/pgha/pgha/internal/restapi/client"
)

// printChecks shows the pre-flight and returns an error if something stops the move. It is decided
// here, before anything is touched; the agent checks again.
func printChecks(e *env, checks []cluster.Check) error {
	var stop *cluster.Check
	for _, c := range checks {
		paragraph(e.stderr, fmt.Sprintf("  %-4s  ", c.Level), c.Text)
		if c.Level == cluster.Stop && stop == nil {
			stop = &c
		}
	}
	if stop == nil {
		return nil
	}
	err := errors.New(stop.Text)
	if !e.patronictl { // whose callers know the words
		err = fmt.Errorf("%w; nothing was changed", err)
	}
	if stop.Hint == "" {
		return err
	}
	return withHint(err, "%s", stop.Hint)
}

// preflightTimeout bounds the questions to the agents before a move.
const preflightTimeout = 2 * time.Second

// preflight fetches the answers by which a move is judged.
func (s *session) preflight(ctx context.Context, c *cluster.State, move cluster.Move) []cluster.Check {
	ctx, cancel := context.WithTimeout(ctx, preflightTimeout)
	defer cancel()
	return c.Preflight(move, func(m cluster.Member) (client.PeerStatus, error) { return s.statusOf(ctx, m) })
}

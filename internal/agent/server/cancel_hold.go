package server

import (
	"context"

	"github.com/pgha/pgha/internal/election/lease"
)

// KeepHoldingCancels has nothing left to do, because pgha's module has replaced the hold.
func (*Server) KeepHoldingCancels(context.Context, func() lease.Permit) error { return nil }

package server

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/postgres"
)

// slowRepository is a BackupSource whose listing returns err after a delay.
type slowRepository struct {
	BackupSource
	delay time.Duration
	err   error
}

func (r slowRepository) NewCluster(ctx context.Context, _ postgres.Report) (postgres.Fill, error) {
	select {
	case <-time.After(r.delay):
		return nil, r.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func TestCanRestore_SlowListingDoesNotPreventBootstrap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &serverData{backups: slowRepository{delay: time.Minute}}
		ctx, cancel := context.WithTimeout(t.Context(), initCheck+time.Second)
		defer cancel()
		if err := s.canRestore(ctx); err != nil || ctx.Err() != nil {
			t.Errorf("got %v; the time for the claim: %v", err, ctx.Err())
		}
		empty := errors.New("no backup")
		s.backups = slowRepository{delay: time.Second, err: empty}
		if err := s.canRestore(t.Context()); !errors.Is(err, empty) {
			t.Errorf("got %v, want %v", err, empty)
		}
	})
}

package pooler

import (
	"context"
	"testing"
	"testing/synctest"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/config"
)

func TestAfterRoleChange_RepeatsOnlyIfInterrupted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, interrupt := context.WithCancel(t.Context())
		defer interrupt()
		attempts := 0
		m := NewManager(Options{
			Settings:   func() config.Poolers { return config.Poolers{Addresses: []string{"pooler:6432"}} },
			RoleChange: func() (uint64, bool) { return 2, false },
			Discover: func(ctx context.Context) ([]string, error) {
				attempts++
				interrupt()
				return nil, ctx.Err()
			},
			Log: zap.NewNop(),
		})
		for _, ctx := range []context.Context{first, t.Context(), t.Context()} {
			m.afterRoleChange(ctx)
		}
		if attempts != 2 {
			t.Errorf("got %d attempts, want the interrupted one and one more", attempts)
		}
	})
}

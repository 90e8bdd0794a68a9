package postgres

import (
	"context"
	"net"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/wait"
)

func TestStallProbe_KeepsEvidenceUntilNextAttemptHasResult(t *testing.T) {
	hung, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer hung.Close()
	host, port, _ := net.SplitHostPort(hung.Addr().String())
	// The last attempt has timed out after the postmaster had accepted it.
	p := &StallProbe{addresses: []address{{host, port}}, session: pgstate.SessionEvidence{Accepted: true}}
	if got := p.Session(t.Context(), true); !got.Pending || !got.Accepted {
		t.Errorf("while the next attempt is pending: %+v", got)
	}

	_ = hung.Close() // fails that attempt
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for p.Session(ctx, false).Accepted || p.Session(ctx, false).Pending {
		if !wait.Sleep(ctx, time.Millisecond) {
			t.Fatal("the evidence has outlasted an attempt that was refused")
		}
	}
}

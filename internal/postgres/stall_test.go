package postgres

import (
	"context"
	"net"
	"os"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/postgres/pgtest"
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

func TestStallProbe_TestsDiskThatOnlyReads(t *testing.T) {
	t.Parallel()
	n := newNode(t, "a")
	n.must(os.MkdirAll(n.Data.Path("pg_wal"), 0o700))
	p := NewStallProbe(n.Server)
	p.reads = "1" // device 0 has empty counters, so only the reads have changed
	before, _ := p.Disks(0, true)
	pgtest.Wait(t, "the test write counts as progress", func() (bool, string) {
		after, _ := p.Disks(0, true)
		return after != before, after
	})
}

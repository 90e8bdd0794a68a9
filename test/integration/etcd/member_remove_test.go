//go:build integration

package etcd

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

func TestMemberRemove_OnlyStoppedMemberWithMajority(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{PostgresBin: pgtest.Installed(t)})
	// pghactl runs on the first host, so another one is removed.
	gone, other := s.Members[2], s.Members[1]
	refused := func(name, reason string) {
		t.Helper()
		out, err := s.Pghactl("member", "remove", name, "--force")
		if err == nil || !strings.Contains(out+err.Error(), reason) {
			t.Fatalf("member remove %s: got %q, %v; want %q", name, out, err, reason)
		}
	}
	refused(gone.Name, "the agent of member "+gone.Name+" is running")
	s.Must(gone.Stop(s.Ctx))
	s.Must(s.WaitFor(s.Ctx, time.Minute, "the member key to expire", func(ctx context.Context) (bool, string) {
		value, err := s.Get(ctx, "members/"+gone.Name)
		return err == nil && value == "", value
	}))
	refused(gone.Name, "etcd member "+gone.Name+" is running")

	s.Must(s.Etcd.Members[2].Kill(s.Ctx))
	t.Log(s.MustPghactl("member", "list"))
	t.Log(s.MustPghactl("member", "remove", gone.Name, "--force"))
	list, err := s.Etcd.Client().MemberList(s.Ctx)
	s.Must(err)
	if len(list.Members) != 2 || list.Members[0].Name == gone.Name || list.Members[1].Name == gone.Name {
		t.Fatalf("etcd members: %v", list.Members)
	}

	s.Must(other.Crash(s.Ctx))
	refused(other.Name, "etcd has no majority")
}

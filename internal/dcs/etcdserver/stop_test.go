package etcdserver

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// stopWhenAllowed behaves like the process on a stop signal.
func (r *running) stopWhenAllowed(t *testing.T) {
	go func() {
		for r.member.CanStop(t.Context()) != nil {
			select {
			case <-r.member.etcd.Server.StopNotify():
				return
			case <-t.Context().Done():
				return
			case <-time.After(20 * time.Millisecond):
			}
		}
		r.cancel()
	}()
}

func TestCanStop_RefusesToLoseMajority(t *testing.T) {
	t.Parallel()
	rs := startAll(t, configs(t, "a", "b", "c"))
	voters(t, rs...)
	eventually(t, "every member has a leader", func() (bool, string) {
		err := rs[0].member.CanStop(t.Context())
		return err == nil, fmt.Sprint(err)
	})
	if err := rs[2].stop(t); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the error lists the remaining members", func() (bool, string) {
		err := rs[0].member.CanStop(t.Context())
		if !errors.Is(err, ErrMajority) {
			t.Fatalf("with one of three down: got %v, want ErrMajority", err)
		}
		for _, want := range []string{"2 of 3", "remaining: b", "not responding: c"} {
			if !strings.Contains(err.Error(), want) {
				return false, fmt.Sprintf("%q does not contain %q", err, want)
			}
		}
		return true, ""
	})
}

// Scaling from three members to one stops two at the same time. One of them waits until the other has been removed, and
// is then removed itself.
func TestCanStop_TwoOfThreeStopTogether(t *testing.T) {
	t.Parallel()
	cfgs, name := joinConfigs(t, "a", "b", "c")
	removeUnlisted(cfgs)
	rs := startAll(t, cfgs)
	voters(t, rs...)
	put(t, cfgs[0].ListenClient, "k", "v")
	for _, r := range rs[1:] {
		r.stopWhenAllowed(t)
	}
	eventually(t, "one has stopped", func() (bool, string) {
		return len(rs[1].done)+len(rs[2].done) > 0, "both run"
	})
	put(t, cfgs[0].ListenClient, "k", "w") // the shorter list arrives later
	name(cfgs[0])
	for _, r := range rs[1:] {
		if err := r.result(t); err != nil {
			t.Error(err)
		}
	}
	voters(t, rs[0])
	put(t, cfgs[0].ListenClient, "k", "x")
}

// An uninstall stops all members, of which some may be down.
func TestCanStop_NoOtherMemberStays(t *testing.T) {
	t.Parallel()
	for _, down := range []int{1, 2} {
		t.Run(fmt.Sprint(down, " down"), func(t *testing.T) {
			t.Parallel()
			rs := startAll(t, configs(t, "a", "b", "c"))
			voters(t, rs...)
			for _, r := range rs[:down] {
				if err := r.stop(t); err != nil {
					t.Fatal(err)
				}
			}
			for _, r := range rs[down:] {
				r.stopWhenAllowed(t)
			}
			for _, r := range rs[down:] {
				eventually(t, "the member has stopped", func() (bool, string) { return len(r.done) > 0, "it runs" })
			}
		})
	}
}

// Two members whose announcements time out each see the other running, so neither may stop.
func TestCanStop_WaitsForItsAnnouncement(t *testing.T) {
	t.Parallel()
	rs := startAll(t, configs(t, "a", "b", "c"))
	voters(t, rs...)
	silent, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = silent.Close() }()
	a := rs[0].member
	slow := &Member{cfg: &Config{ListenClient: silent.Addr().String()}, etcd: a.etcd, log: a.log}
	eventually(t, "only the announcement is missing", func() (bool, string) {
		err := slow.CanStop(t.Context())
		if err == nil {
			t.Fatal("the member may stop without an announcement")
		}
		return errors.Is(err, errUnannounced), err.Error()
	})

	slow.stopRequested.Store(new(time.Now().Add(-announceTimeout)))
	eventually(t, "a member that cannot write stops after the timeout", func() (bool, string) {
		err := slow.CanStop(t.Context())
		return err == nil, fmt.Sprint(err)
	})
}

func TestAnnounceStop_DeniedWithAuthentication(t *testing.T) {
	t.Parallel()
	m := startAll(t, configs(t, "a"))[0].member
	ctx, server := t.Context(), m.etcd.Server
	_, added := server.UserAdd(ctx, &pb.AuthUserAddRequest{Name: "root", Password: "secret"})
	_, granted := server.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"})
	_, enabled := server.AuthEnable(ctx, &pb.AuthEnableRequest{})
	if err := errors.Join(added, granted, enabled); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the announcement is denied", func() (bool, string) { return m.announceStop(ctx), "not denied" })
}

// etcd itself would choose the stalled follower, because the other one has connected later.
func TestMoveLeadership_SkipsStalledMember(t *testing.T) {
	t.Parallel()
	cfgs := configs(t, "a", "b", "c")
	for i := range cfgs {
		cfgs[i].ElectionTimeout = 2 * time.Second // avoid an election caused by a late heartbeat on a busy machine
	}
	rs := startAll(t, cfgs)
	voters(t, rs...)
	old := leader(rs)
	followers := slices.DeleteFunc(slices.Clone(rs), func(r *running) bool { return r == old })
	if err := followers[0].stop(t); err != nil {
		t.Fatal(err)
	}
	tx := followers[1].member.etcd.Server.Backend().BatchTx()
	tx.LockOutsideApply()
	defer tx.Unlock()
	put(t, old.cfg.ListenClient, "k", "v")
	if err := old.member.CanStop(t.Context()); !errors.Is(err, ErrMajority) || leader(rs) != old {
		t.Fatalf("got %v, want ErrMajority and an unchanged leader", err)
	}

	working := start(t, followers[0].cfg)
	working.wait(t)
	put(t, working.cfg.ListenClient, "k", "w")
	if err := old.stop(t); err != nil {
		t.Fatal(err)
	}
	if got := working.member.etcd.Server.Leader(); uint64(got) != idOf(working.member) {
		t.Errorf("the leader is %s, want %s", got, working.cfg.Name)
	}
}

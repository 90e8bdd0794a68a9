package etcdserver

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"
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

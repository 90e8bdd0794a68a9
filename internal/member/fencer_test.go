package member

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"github.com/pgha/pgha/internal/fencer"
)

// unfencedFencer has lost its network fence. during runs while a query is in flight.
type unfencedFencer struct {
	FencerClient
	during func() error
}

func (f unfencedFencer) State(context.Context) (fencer.State, error) {
	return fencer.State{Armed: true, NetFence: fencer.NetFenceFailed}, f.during()
}

func requireNetFence(st fencer.State, _ bool) string {
	if st.NetFence.Available() {
		return ""
	}
	return "no network fence"
}

func TestMayLead_DoesNotTrustCachedState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, _, _ := lone(t)
		m.Fencer.Lacks = requireNetFence
		for name, during := range map[string]func() error{
			"the query fails": func() error { return errors.New("no response") },
			"an event overtakes the response": func() error {
				m.Fencer.Event(fencer.Event{Kind: fencer.EventObserved})
				return nil
			},
		} {
			m.Fencer.Connected(unfencedFencer{during: during}, fencer.State{NetFence: fencer.NetFenceReady})
			if held(m, m.Fencer.mayLead)(t.Context()) == nil {
				t.Errorf("%s: the member may lead without the required network fence", name)
			}
		}
	})
}

func TestRefresh_MergesConcurrentHealthEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, _, _ := lone(t)
		m.Fencer.Connected(unfencedFencer{during: func() error {
			m.Fencer.Event(fencer.Event{Kind: fencer.EventHealth, NetFence: fencer.NetFenceUp})
			return nil
		}}, fencer.State{})
		err := m.Fencer.Refresh(t.Context())
		if st, _ := m.Fencer.State(); err != nil || !st.Armed || st.NetFence != fencer.NetFenceUp {
			t.Errorf("got %+v, %v; want the response's token and the event's network fence", st, err)
		}
	})
}

func TestFencer_FollowsHealthEvents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, _, _ := lone(t)
		m.Fencer.Lacks = requireNetFence
		for _, fence := range []fencer.NetFenceState{fencer.NetFenceUp, fencer.NetFenceFailed, fencer.NetFenceUp} {
			m.Fencer.Event(fencer.Event{Kind: fencer.EventHealth, NetFence: fence})
			if unmet := m.Fencer.View().Unmet; (unmet == "") != fence.Available() {
				t.Errorf("network fence %s: unmet requirement %q", fence, unmet)
			}
		}
	})
}

package agent

import (
	"context"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/dcs/storehistory"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/restapi"
)

// This file signs, publishes, delivers and receives the notices for members that were lost in a recovery; see
// election.Notice.

var _ restapi.NoticeExchanger = (*Agent)(nil)

// issue signs a notice, and returns the history to which it has added it.
func (s *successions) issue(v *election.View, unsigned election.Notice) election.StoreHistory {
	n, err := s.agent.opt.Peers.SignNotice(unsigned)
	_, history := s.update(v, func(v *election.View) election.StoreHistory {
		if err != nil {
			return v.Store.History
		}
		return v.Store.History.WithNotice(n)
	})
	if err != nil {
		s.agent.Log.Warn("could not sign the notice for the lost members; keep their hosts off", zap.Error(err))
	} else {
		s.agent.Log.Info("notifying the lost members that the cluster has continued in a new consensus store",
			zap.Strings("api_urls", n.Recipients))
	}
	return history
}

// publishWork returns the work that writes this leader's notices to the store, or nil if they are there.
func (s *successions) publishWork(v *election.View) task.Work {
	if len(v.Store.History.Notices) == 0 {
		return nil
	}
	published, _ := storehistory.NoticesKey.In(s.agent.facts.StoreSnapshot())
	notices := election.NoticesToPublish(v, published)
	if notices == nil {
		return nil
	}
	return func(ctx context.Context) error {
		_, err := storehistory.NoticesKey.Update(ctx, s.agent.store, func(stored *[]election.Notice) { *stored = notices })
		return err
	}
}

// keepDelivering sends the notices to their recipients until ctx ends. It is no task of the decision loop, and does not
// wait for an unreachable host, because the recipients rely on its interval.
func (s *successions) keepDelivering(ctx context.Context) error {
	a := s.agent
	var deliveries sync.WaitGroup
	defer deliveries.Wait()
	ticker := time.NewTicker(election.NoticeInterval)
	defer ticker.Stop()
	for {
		var notices []election.Notice
		a.facts.With(func(f *server.Facts) { notices = f.Known.History.Notices })
		for _, n := range notices {
			for _, apiURL := range election.DeliverTo(a.view(), n) {
				deliveries.Go(func() {
					ctx, cancel := context.WithTimeout(ctx, successionQueryTimeout)
					defer cancel()
					// The host is expected to be off, and no response could prove that it stays harmless.
					_, _ = a.opt.Peers.ExchangeNotices(ctx, apiURL, api.NoticeExchange{Notice: n})
				})
			}
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-ticker.C:
		case <-s.forward:
		}
	}
}

// ExchangeNotices implements restapi.NoticeExchanger.
func (a *Agent) ExchangeNotices(ctx context.Context, request api.NoticeExchange) election.Notice {
	a.successions.receive(ctx, request.Notice)
	n, _ := a.view().Store.History.Notice(request.Store)
	return n
}

// receive applies a notice if it is authentic and concerns this member.
func (s *successions) receive(ctx context.Context, n election.Notice) {
	a := s.agent
	v := a.view()
	if !election.NoticeConcerns(v, n) || !a.opt.Peers.VerifyNotice(n) {
		return
	}
	apiURL, known := s.knownPeers()[n.Member]
	if !known && n.Member != v.Self.Name {
		return // this cluster has removed the member, and so continues without it
	}
	// The sender must not be able to cut the query short.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), election.NoticeCheckTimeout)
	defer cancel()
	signer, _ := a.opt.Peers.Successions(ctx, apiURL) // a survivor may be down, or have new credentials
	before, after := s.update(a.view(), func(v *election.View) election.StoreHistory {
		return election.ReceiveNotice(v, n, signer.Store)
	})
	switch {
	case !slices.Equal(before.Copies, after.Copies):
		a.Log.Warn("ignoring a recovery notice from a copy of a member's host: that member is still running here",
			zap.String("member", n.Member))
	case len(after.Notices) > len(before.Notices):
		a.Log.Warn("received a notice that the cluster has continued in a new consensus store",
			zap.String("leader", n.Succession.Leader), zap.Time("since", time.Unix(n.SignedAt, 0)))
		select {
		case s.forward <- struct{}{}:
		default: // a delivery is already pending
		}
	default:
		return
	}
	a.wake()
}

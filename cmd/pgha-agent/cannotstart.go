package main

import (
	"context"
	"errors"
	"os/signal"
	"syscall"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/buildinfo"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/etcd"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/kube"
	"github.com/pgha/pgha/internal/logging"
	"github.com/pgha/pgha/internal/restapi"
	"github.com/pgha/pgha/internal/restapi/client"
)

// An agent whose surroundings do not let it start (a volume that is not mounted or read-only, a port that is
// taken) does not exit: whoever restarts it would do so for ever, and nobody would see why but in the log of
// that machine. It says in its member key what it waits for, where `pghactl list` and `why` find it, and goes
// on by itself when that is mended.

const (
	startSoon      = 100 * time.Millisecond // the first pause: a leader's lease goes on running out
	startRetry     = 3 * time.Second
	cannotStartTTL = 5 * startRetry
	// cannotStartSlot is how long a member that cannot start keeps its replication slot on the leader, as one that
	// is gone does (member_slots_ttl): the log that it holds back must not fill the leader's disk.
	cannotStartSlot = 30 * time.Minute
)

// untilDone tries a step of the start until it succeeds, or a signal or ctx ends the agent.
func untilDone(ctx context.Context, c *config.Config, step func() error) error {
	ctx, stop := signal.NotifyContext(ctx, syscall.SIGTERM, syscall.SIGINT, syscall.SIGUSR1)
	defer stop()
	err := step()
	if err == nil {
		return nil
	}
	// To standard error in any case: a file that root made here would not be the agent's to write.
	log := logging.NewStderr(c.Log)
	defer logging.Flush(log)
	h := &herald{c: c, log: log, since: time.Now(), id: incarnation()}
	defer h.close()
	pause := startSoon
	for last := ""; err != nil; err = step() {
		if err.Error() != last {
			last = err.Error()
			log.Error("the agent cannot start, and tries again until it can", zap.Error(err))
			// For a service manager this is a service that runs: to restart it would not help.
			notify(log, daemon.SdNotifyReady+"\nSTATUS=cannot start: "+last)
		}
		notify(log, daemon.SdNotifyWatchdog)
		if pause == startRetry {
			h.tell(ctx, last) // not what is over in a moment
		}
		select {
		case <-ctx.Done():
			return exitError(0)
		case <-time.After(pause):
		}
		pause = min(2*pause, startRetry)
	}
	log.Info("what kept the agent from starting is mended")
	return nil
}

// herald publishes why this member's agent does not start.
type herald struct {
	c        *config.Config
	log      *zap.Logger
	since    time.Time
	store    *etcd.Store
	lease    election.LeaseID
	revision int64 // of the own key; zero: there is none
	told     string
	event    string // what the pod's last Event says
	id       string // of this life, for a namesake
}

// tell is best effort, since the store may be what is out of reach: the log has it all.
func (h *herald) tell(ctx context.Context, why string) {
	ctx, cancel := context.WithTimeout(ctx, startRetry)
	defer cancel()
	if h.c.Pgha.Kubernetes.RoleLabel != "" && why != h.event {
		api, err := kube.InCluster()
		if err == nil {
			err = api.Tell(ctx, h.c.Name, "the agent cannot start: "+why)
		}
		var refused *kube.StatusError
		if errors.As(err, &refused) {
			h.log.Warn("no Event was made of it", zap.Error(err))
		}
		if err == nil || refused != nil { // which it would be again
			h.event = why
		}
	}
	if err := h.publish(ctx, why); err != nil {
		h.log.Debug("not published why the agent cannot start", zap.Error(err))
		h.lease, h.revision = 0, 0
	}
}

func (h *herald) publish(ctx context.Context, why string) (err error) {
	if h.store == nil {
		if h.store, err = openStore(h.c, zap.NewNop(), nil); err != nil {
			return err
		}
	}
	if h.lease == 0 {
		g, err := h.store.Grant(ctx, cannotStartTTL)
		if err != nil {
			return err
		}
		h.lease, h.revision = g.ID, 0
	} else if _, err := h.store.KeepAlive(ctx, h.lease); err != nil {
		return err
	}
	m := dcs.MemberData{
		Member:    election.Member{State: election.StateStartFailed, Role: "uninitialized", Version: buildinfo.PatroniVersion, PghaVersion: buildinfo.Version()},
		PghaExtra: map[string]any{dcs.ExtraCannotStart: why},
	}
	if time.Since(h.since) > cannotStartSlot {
		m.Tags = map[string]any{"nostream": true}
	}
	value := dcs.EncodeMember(m)
	if h.revision != 0 && h.told == string(value) {
		return nil
	}
	// A key that is there is another's: of this agent's last life, which expires, or of a namesake.
	res, err := h.store.Apply(ctx, dcs.ReplaceMember(h.c.Name, h.lease, h.revision, value))
	switch {
	case err != nil:
		return err
	case !res.Done:
		return h.knock(ctx)
	}
	h.revision, h.told = res.Revision, string(value)
	return nil
}

// knock tells whoever has the key, which shows it to its operator: `pghactl list` has nothing else of an agent whose name and volume are in use.
func (h *herald) knock(ctx context.Context) error {
	s, err := h.store.Load(ctx)
	if err != nil {
		return err
	}
	seen := dcs.Decode(s)
	m, _ := seen.Member(h.c.Name)
	peers, err := client.New(peerOptions(h.c))
	if err != nil {
		return err
	}
	defer peers.Close()
	_, err = peers.Peer(ctx, m.APIURL+"?"+restapi.NamesakeQuery+h.id)
	return err
}

// close takes the key away: the agent writes its own now.
func (h *herald) close() {
	if h.store == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), startRetry)
	defer cancel()
	if h.lease != 0 {
		if err := h.store.Revoke(ctx, h.lease); err != nil {
			h.log.Debug("lease not given back", zap.Error(err)) // it expires
		}
	}
	_ = h.store.Close()
}

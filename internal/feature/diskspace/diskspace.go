// Package diskspace requests a switchover when the primary is about to run out of disk space and a standby has clearly
// more. The request is an ordinary one, which the leader's rules validate, so it loses no commits.
package diskspace

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/restapi"
)

const (
	// reviewInterval is the time between two queries of the standbys while the space stays low.
	reviewInterval = 10 * time.Second
	// retryInterval follows a failed switchover, because each attempt runs a checkpoint and pauses the poolers.
	retryInterval = 5 * time.Minute
	// onceWithin is the time after a switchover for disk space in which no leader requests another. If the next primary
	// fills up as well, the workload is the cause.
	onceWithin     = 24 * time.Hour
	switchoverWait = 2 * time.Minute
	// clearlyMore is how many times its reserve a candidate must have free.
	clearlyMore = 2
	// fullBytes is the free space below which the agent reports problem.DiskFull.
	fullBytes = 16 << 20

	requester = "pgha.low_disk_switchover"
	source    = "disk space"
)

// reserve returns the free space, in bytes, below which a volume is about to run out: 5% of it, but at least four WAL
// segments and at most 10 GiB.
func reserve(v restapi.Volume) int64 { return min(max(v.SizeBytes/20, 64<<20), 10<<30) }

// lowVolume returns a volume that has less than its reserve. u may be nil.
func lowVolume(u *restapi.Usage) (restapi.Volume, bool) {
	if u != nil {
		for _, v := range u.Volumes {
			if v.FreeBytes < reserve(v) {
				return v, true
			}
		}
	}
	return restapi.Volume{}, false
}

// spare returns the free bytes that a standby has for what fills the primary's volume low. It returns zero unless that
// is clearly more than the primary's reserve, and all volumes of the standby are well above their own.
func spare(standby *restapi.Usage, low restapi.Volume) int64 {
	if standby == nil || len(standby.Volumes) == 0 ||
		slices.ContainsFunc(standby.Volumes,
			func(v restapi.Volume) bool { return v.FreeBytes < clearlyMore*reserve(v) }) {
		return 0
	}
	// Without a separate WAL volume, WAL goes to the first one.
	i := max(0, slices.IndexFunc(standby.Volumes, func(v restapi.Volume) bool { return v.Name == low.Name }))
	if free := standby.Volumes[i].FreeBytes; free >= clearlyMore*reserve(low) {
		return free
	}
	return 0
}

// choose returns the standby to hand over to, or else the reason why the primary stays.
func choose(
	state *cluster.State, details map[string]restapi.StatusDocument, low restapi.Volume, now time.Time,
) (candidate, reason string) {
	for _, r := range admin.RoleChanges(state) {
		if r.Cause == history.Switchover && strings.HasPrefix(r.Requester, requester) &&
			now.Sub(r.Time) < onceWithin {
			return "", "the cluster has already switched over for disk space in the last 24 hours"
		}
	}
	switch {
	case state.Config.Pause:
		return "", "the cluster is in maintenance mode"
	case !state.Failover.IsZero() && state.Failover.ScheduledAt.IsZero():
		return "", "another switchover is in progress"
	}
	var most int64
	for _, m := range state.Eligible(cluster.Move{}) {
		free := spare(details[m.Name].Usage, low)
		if m.State == election.StateRunning && m.ReplicationState == "streaming" && m.Degraded == "" && free > most {
			candidate, most = m.Name, free
		}
	}
	if candidate == "" {
		return "", "no eligible standby has clearly more"
	}
	return candidate, ""
}

// guard watches the volumes of the primary.
type guard struct {
	admin *admin.Client

	next   time.Time // of the next review
	reason string    // why the primary stays
}

// Register adds the service that checks each measurement of package usage, which sampled announces.
func Register(host *feature.Host, client *admin.Client, sampled <-chan struct{}) {
	g := &guard{admin: client}
	// It is not LeaderOnly, because the handover would end its context.
	host.AddService(feature.Service{
		Name: "disk space of the primary",
		Run: func(ctx context.Context, env feature.Env) error {
			for {
				select {
				case <-ctx.Done():
					return nil
				case <-sampled:
					g.check(ctx, env, host.REST.Usage())
				}
			}
		},
	})
}

func (g *guard) check(ctx context.Context, env feature.Env, usage *restapi.Usage) {
	low, isLow := lowVolume(usage)
	if !isLow || env.Member.LeaderFor() <= 0 || !env.Member.State().Writable {
		env.Problems.Clear(source)
		return
	}
	if time.Now().After(g.next) {
		g.next = time.Now().Add(reviewInterval)
		g.reason = g.handOver(ctx, env, low)
	}
	if g.reason == "" || low.FreeBytes < fullBytes {
		env.Problems.Clear(source)
		return
	}
	// The summary omits the free space, so that it stays the same problem while the volume fills.
	env.Problems.Set(source, problem.New(problem.DiskSpaceLow, "the %s volume has less than %s free, and this member "+
		"stays the primary because %s", low.Name, humanize.IBytes(uint64(reserve(low))), g.reason).
		WithRemedy("enlarge the volume or free space, but delete nothing in pg_wal").
		WithField("free_bytes", float64(low.FreeBytes)).WithField("size_bytes", float64(low.SizeBytes)))
}

// handOver returns the reason why this member is still the primary, or "" after a switchover.
func (g *guard) handOver(ctx context.Context, env feature.Env, low restapi.Volume) (reason string) {
	if env.Settings().Dynamic.Maintenance.StayOnLowDisk {
		return "pgha.low_disk_switchover is off"
	}
	state, err := g.admin.Load(ctx)
	if err != nil {
		return "the consensus store is unavailable"
	}
	candidate, reason := choose(state, g.admin.Details(ctx, state), low, time.Now())
	if candidate == "" {
		return reason
	}
	env.Log.Warn("disk space is running out; requesting a switchover to a standby that has more",
		zap.String("volume", low.Name), zap.Int64("free_bytes", low.FreeBytes), zap.String("candidate", candidate))
	move := cluster.Move{Leader: env.Member.State().Name, Candidate: candidate, Requester: requester}
	if _, err := g.admin.Switchover(ctx, state, move, switchoverWait); err != nil {
		g.next = time.Now().Add(retryInterval)
		return fmt.Sprintf("the switchover to %s did not succeed (%v)", candidate, err)
	}
	return ""
}

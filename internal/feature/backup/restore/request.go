package restore

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/election"
)

// Choice is the member to restore.
type Choice struct {
	Member string `json:"member"`
	// InPlace is true if it is the only member.
	InPlace bool `json:"in_place"`
	// Standbys is the number of standbys that keep streaming during the restore.
	Standbys int `json:"remaining_standbys"`
}

// Choose checks that the cluster allows a restore, and selects the member. name is the operator's choice, or empty. The
// errors have hints (errhint.Of).
func Choose(c *cluster.State, name string) (Choice, error) {
	if err := checkCluster(c); err != nil {
		return Choice{}, err
	}
	if _, ok := c.Find(name); name != "" && !ok {
		return Choice{}, errhint.With(fmt.Errorf("member %q is not registered", name), "choose one of: %s",
			cluster.JoinNames(c.Members))
	}
	if len(c.Members) == 1 {
		return chooseInPlace(c, name != "")
	}
	if !c.Leader.Present {
		return Choice{}, errhint.With(errors.New("the cluster has no leader"),
			"wait for an election; if no member has data, stop all agents but one and restore that member in place")
	}
	standbys := slices.DeleteFunc(slices.Clone(c.Members), func(m cluster.Member) bool {
		return c.IsLeader(m) || m.State != election.StateRunning || m.ReplicationState != "streaming"
	})
	candidates := slices.DeleteFunc(slices.Clone(c.Members), func(m cluster.Member) bool {
		usable := hasRestoredData(m) ||
			slices.ContainsFunc(standbys, func(s cluster.Member) bool { return s.Name == m.Name })
		return !usable || name != "" && m.Name != name
	})
	if len(candidates) == 0 {
		err := errors.New("no standby is streaming from the leader")
		if name != "" {
			err = fmt.Errorf("member %s is not a streaming standby", name)
		}
		return Choice{}, errhint.With(err, "a restore takes one standby out of service; see pghactl list")
	}
	// Prefer a member that could be accepted, and that commits do not wait for.
	best := slices.MinFunc(candidates, func(a, b cluster.Member) int {
		return cmp.Or(falseFirst(a.Member.Tags.NoFailover, b.Member.Tags.NoFailover),
			falseFirst(c.InSync(a.Name), c.InSync(b.Name)), cmp.Compare(b.Name, a.Name))
	})
	standbys = slices.DeleteFunc(standbys, func(m cluster.Member) bool { return m.Name == best.Name })
	canConfirm := func(m cluster.Member) bool { return !m.Member.Tags.NoSync }
	if c.Config.StrictSync() && !slices.ContainsFunc(standbys, canConfirm) {
		return Choice{}, errhint.With(
			fmt.Errorf("synchronous_mode_strict is on, so all commits would block without standby %s", best.Name),
			"add a standby, or run: pghactl edit-config -s synchronous_mode_strict=false")
	}
	return Choice{Member: best.Name, Standbys: len(standbys)}, nil
}

func falseFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case b:
		return -1
	}
	return 1
}

// hasRestoredData reports whether a member's data directory belongs to a restore.
func hasRestoredData(m cluster.Member) bool {
	return m.State == election.StateRestoringToTarget || m.State == election.StateRestored
}

// chooseInPlace selects the only registered member. named is true if the operator has named it.
func chooseInPlace(c *cluster.State, named bool) (Choice, error) {
	m := c.Members[0]
	// The store does not show whether there are other members, whose agents are merely restarting.
	if c.IsLeader(m) && !named {
		return Choice{}, errhint.With(fmt.Errorf("the primary, %s, is the only registered member", m.Name),
			"wait for a standby; to stop the primary and overwrite it in place, name it with --member %s", m.Name)
	}
	if c.IsLeader(m) && m.State == election.StateRunning || hasRestoredData(m) ||
		!c.Leader.Present && m.Role == "uninitialized" && m.State == election.StateStopped {
		return Choice{Member: m.Name, InPlace: true}, nil
	}
	return Choice{}, errhint.With(
		fmt.Errorf("the only member, %s, is not a running primary, so its WAL may not be archived completely", m.Name),
		"wait until it is the leader; if its data is unusable, move the data directory away and retry")
}

// checkCluster returns an error if the members would neither begin nor accept a restore.
func checkCluster(c *cluster.State) error {
	if len(c.Members) == 0 {
		return errhint.With(errors.New("the cluster has no running agent"), "start an agent")
	}
	// A restore repairs a cluster, so it needs no healthy one. CheckIdle decides about an earlier restore.
	tolerated := cluster.NoLeader | cluster.RestoreInProgress | cluster.MemberMissing | cluster.MemberNotRunning |
		cluster.NotStreaming | cluster.NoStreamTag | cluster.ParameterRejected | cluster.PendingRestart | cluster.StandbyKept
	if !c.Leader.Present { // only a leader can end an upgrade, so one that has lost its data would block forever
		tolerated |= cluster.UpgradeInProgress
	}
	return c.CheckDisturbance(cluster.Disturbance{
		Tolerates:          tolerated,
		StandbyClusterHint: "restore the cluster that it follows, or run pghactl promote-cluster first",
	})
}

// CheckIdle returns an error if a restore is in progress.
func CheckIdle(c *cluster.State) error {
	r := c.Restore
	leader, _ := c.Find(c.Leader.Name)
	// The key must not be replaced before the accepted member has been promoted and has removed its record.
	if r.Active() && !(r.InPlace && r.Phase == election.RestoreReady) || hasRestoredData(leader) {
		return errhint.With(fmt.Errorf("another restore is in progress on member %s (%s)", r.Member, r.Phase),
			"see pghactl restore status, or end it with pghactl restore abandon")
	}
	return nil
}

// newRequest returns the value that replaces the restore key in order to start a restore.
func newRequest(c *cluster.State, choice Choice, plan Plan, accept bool) (election.Restore, error) {
	text, err := json.Marshal(plan)
	if err != nil {
		return election.Restore{}, fmt.Errorf("could not encode the plan: %w", err)
	}
	return election.Restore{
		// A member's record outlives the store, so an ID must not repeat after the store was lost.
		ID:     max(time.Now().UnixMilli(), c.Restore.ID+1),
		Member: choice.Member, InPlace: choice.InPlace, Phase: election.RestoreRequested,
		Plan: string(text), ArchiveTimeline: plan.ArchiveTimeline,
		Accept: accept, AcceptEpoch: c.LeaderEpoch.Epoch,
		Floor: c.Restore.Floor, ModRevision: c.Restore.ModRevision,
	}, nil
}

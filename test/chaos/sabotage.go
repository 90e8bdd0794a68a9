package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/pgha/pgha/test/cluster"
)

// Sabotages test the checkers: a run with one of them must fail. All act from outside on the unmodified programs.
const (
	// noFencer freezes the primary's agent and both fencer processes, so that nothing stops the server.
	noFencer = "fencer"
	// wrongSet publishes a quorum configuration that overstates what commits waited for. One vote then suffices for a
	// quorum failover, although only another member has the last commits.
	wrongSet = "set"
	// soakChecks seeds a fault for each check that the soak test adds.
	soakChecks = "soak"
)

func sabotages() []string { return []string{noFencer, wrongSet, soakChecks} }

// sabotage runs one predefined step.
func (s *runner) sabotage(ctx context.Context) error {
	st := plan{seed: s.o.seed, ttl: s.o.ttl, kinds: s.o.kinds}.step(1)
	st.command = -1
	switch s.o.sabotage {
	case noFencer:
		st.kinds, st.hold = []kind{{name: "sabotage of the fencer", begin: disableFencer}}, 3*s.o.ttl
	case wrongSet:
		st.kinds, st.hold = []kind{{name: "sabotage of the set", begin: widenSet}}, s.o.ttl
	}
	return s.step(ctx, st)
}

func disableFencer(ctx context.Context, sc *injection) error {
	sc.moves, sc.what = true, sc.role(sc.primary)
	if err := sc.primary.Freeze(ctx, cluster.Agent|cluster.Fencers); err != nil {
		return err
	}
	sc.undoLater(sc.primary.Thaw)
	return nil
}

// widenSet lets one standby fall behind, kills the primary and the up-to-date standby, and then publishes a
// configuration in which one vote suffices.
func widenSet(ctx context.Context, sc *injection) error {
	if sc.s.o.mode != cluster.Quorum {
		return errors.New("this sabotage requires -mode quorum")
	}
	behind := sc.other()
	ahead := sc.s.c.Others(sc.primary, behind)[0]
	sc.moves, sc.what = true, fmt.Sprintf("%s is the primary, %s is up to date, %s is behind", sc.primary.Name, ahead.Name, behind.Name)
	if err := sc.linked(behind); err != nil {
		return err
	}
	if err := sc.s.c.WaitVoters(ctx, 2, sc.s.o.heal); err != nil {
		return err
	}
	// Read the set now. On a busy machine the primary may remove the lagging standby before it is killed.
	text, err := sc.s.c.Get(ctx, "sync")
	if err != nil {
		return err
	}
	// A confirmed position from after the cut would keep the lagging standby from being elected.
	status, err := sc.s.c.Get(ctx, "status")
	if err != nil {
		return err
	}
	if err := behind.CutFrom(ctx, sc.primary.PG()); err != nil {
		return err
	}
	// WAL buffered by the walsender may still have arrived, but these rows cannot have.
	if err := sc.s.clients.proxy.WaitAcks(ctx, 20, sc.s.o.heal); err != nil {
		return err
	}
	// Kill the standby first, or it could be promoted before it is killed.
	for _, m := range []*cluster.Member{ahead, sc.primary} {
		if err := sc.down(ctx, m, cluster.Node); err != nil {
			return err
		}
	}
	wrong, err := oneVoteIsEnough(text)
	if err != nil {
		return err
	}
	if err := errors.Join(sc.s.c.Put(ctx, "status", status), sc.s.c.Put(ctx, "sync", wrong)); err != nil {
		return fmt.Errorf("publish the wrong set: %w", err)
	}
	_, err = sc.s.c.WaitPrimary(ctx, sc.s.o.heal, sc.primary, ahead)
	return err
}

// oneVoteIsEnough rewrites the value of /sync so that every set claims that commits waited for all of its members, and
// one vote suffices.
func oneVoteIsEnough(text string) (string, error) {
	var sync map[string]any
	if err := json.Unmarshal([]byte(text), &sync); err != nil {
		return "", fmt.Errorf("the published set: %w: %.200s", err, text)
	}
	quorumConfig, _ := sync["pgha"].(map[string]any)
	sets, _ := quorumConfig["sets"].([]any)
	if len(sets) == 0 {
		return "", fmt.Errorf("the published set is empty: %.200s", text)
	}
	for _, one := range sets {
		set, _ := one.(map[string]any)
		voters, _ := set["voters"].([]any)
		if len(voters) < 2 || slices.Contains([]any{nil, 1.0}, set["quorum"]) {
			return "", fmt.Errorf("the published set already needs only one vote: %.200s", text)
		}
		set["wait"], set["quorum"] = len(voters), 1
	}
	sync["quorum"] = 0
	out, err := json.Marshal(sync)
	return string(out), err
}

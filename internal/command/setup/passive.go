package setup

import (
	"fmt"
	"time"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/hostfile"
)

// This file implements --delay and --report-only. Both make a passive member: one that never leads, confirms no commit,
// and is not behind the read ports.

// takePassiveFlags applies the two flags to h.
func takePassiveFlags(h *hostfile.Host, o Options) {
	if o.requestsPassive() {
		h.Passive = true
		h.DelaySeconds = int(o.delay() / time.Second)
	}
}

// checkStaysPassive refuses to make an ordinary member passive. It may be the leader or the last standby, and the
// cluster has counted it for strict mode.
func checkStaysPassive(old *hostfile.Host, o Options) error {
	if !o.requestsPassive() || old.Passive {
		return nil
	}
	return errhint.Flag(o.passiveFlag(), o.Delay, "this host is an ordinary member, on which the cluster relies",
		"use the flag with --join on a new host")
}

// checkNoDelay refuses a rotation, which waits until every member has replayed the new passwords.
func checkNoDelay(members []api.MemberStatus) error {
	for _, m := range members {
		if m.Tags[hostfile.DelayTag] != nil && hasTag(m.Tags, "nofailover") {
			return errhint.With(
				fmt.Errorf("member %s is delayed, and would keep the old passwords; nothing was changed", m.Name),
				"run pgha-agent init --report-only there, and pgha-agent init --delay after the rotation")
		}
	}
	return nil
}

// checkTakesNoSeat refuses a passive member in the place of an etcd voter, which would leave that seat empty.
func checkTakesNoSeat(lost []admin.MemberInfo) error {
	for _, m := range lost {
		if m.Etcd != "" {
			return errhint.Flag("join", "", "a delayed or report-only member cannot replace the etcd voter "+m.Name,
				"replace it with an ordinary member first, or run pghactl member remove "+m.Name)
		}
	}
	return nil
}

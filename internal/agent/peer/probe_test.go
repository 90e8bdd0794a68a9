package peer

import (
	"testing"

	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// A malformed field must count as unknown, and must not affect the fields after it.
func TestProbeOf_Responses(t *testing.T) {
	standby := func(lsn pgstate.LSN) election.Probe {
		return election.Probe{Responded: true, Role: pgstate.RoleStandby, Timeline: 2, LSN: lsn, Priority: 1}
	}
	primary, ineligible := standby(9), standby(5)
	primary.Role = pgstate.RolePrimary
	ineligible.NoFailover, ineligible.Priority = true, 0
	ineligible.WatchdogFailed, ineligible.Streaming = true, true
	ineligible.Lost = 7
	for fields, want := range map[string]election.Probe{
		`"role":"primary"`:                       {},
		`"xlog":null`:                            {},
		`"xlog":3`:                               {},
		`"xlog":[{}]`:                            {},
		`"xlog":{}`:                              standby(0),
		`"role":"primary","xlog":{"location":9}`: primary,
		`"role":"master","xlog":"","wal":{"location":9}`:                                        primary,
		`"wal":{"replayed_location":9},"xlog":{"location":8}`:                                   standby(0),
		`"xlog":{"received_location":null,"replayed_location":5}`:                               standby(5),
		`"xlog":{"received_location":-1,"replayed_location":5}`:                                 standby(5),
		`"xlog":{"replayed_timestamp":1,"paused":"no","received_location":6}`:                   standby(6),
		`"xlog":{"received_location":18446744073709551615}`:                                     standby(1<<64 - 1),
		`"dcs_last_seen":1.5,"scheduled_restart":{"timeout":"1min"},"replication":{},"xlog":{}`: standby(0),
		`"xlog":{"replayed_location":5},"pgha":{"job":3,"frozen":[],"replaying_wal":true}`:      standby(0),
		`"state":"stopped","role":"demoted","pgha":null`:                                        {Role: pgstate.RoleStandby},
		`"state":"stopped","role":"replica","pgha":{"version":"1"}`:                             {},
		`"pgha":{"eligible_soon":null}`:                                                         {},
		`"pgha":{"eligible_soon":true}`:                                                         {},
		`"pgha":{"eligible_soon": {}}`:                                                          {Pending: election.PendingCandidate{Expected: true}},
		`"pgha":{"eligible_soon":{"timeline":3,"location":4}}`: {
			Pending: election.PendingCandidate{Expected: true, Timeline: 3, LSN: 4},
		},
		`"xlog":{"replayed_location":5},"tags":{"nofailover":true},"watchdog_failed":true,` +
			`"replication_state":"streaming","pgha":{"lost_leader":7}`: ineligible,
	} {
		status, ok := client.ParsePeer([]byte("\n{" + fields + `,"timeline":2}`))
		if got := probeOf(client.Probe{Status: status}); !ok || got != want {
			t.Errorf("%s: got %+v, %t; want %+v", fields, got, ok, want)
		}
	}
	for _, body := range []string{"", "null", "[]", "3", `{"xlog":{}`, `{"xlog":{}} x`} {
		if _, ok := client.ParsePeer([]byte(body)); ok {
			t.Errorf("accepted %q", body)
		}
	}
}

package history

import (
	"encoding/json"
	"strings"
	"testing"
	"time"
)

func encode(t *testing.T, r RoleChange) string {
	t.Helper()
	text, err := json.Marshal(r)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func TestRoleChange_LossText(t *testing.T) {
	for want, r := range map[string]RoleChange{
		"unknown":                 {},
		"at least 2.0 KiB of WAL": {LagBytes: 2048},
		"none":                    {Lost: []Loss{{Member: "b", Bytes: 120}}},
		"2 transactions":          {Lost: []Loss{{Member: "c", Transactions: 1}, {Member: "b", Transactions: 2}}},
		"at least 1 transaction":  {Lost: []Loss{{Member: "c", Transactions: 1}}},
		"at least 3 transactions": {Lost: []Loss{{Member: "b", Transactions: 3, AtLeast: true}}},
		"at least 1.0 KiB of WAL": {LagBytes: 1024, Lost: []Loss{{Member: "b"}}},
		"1 transaction":           {Rule: quorumRule, Lossless: true, Lost: []Loss{{Member: "b", Transactions: 1}}},
	} {
		if r.From = "b"; r.LossText() != want {
			t.Errorf("got %q, want %q", r.LossText(), want)
		}
	}
}

func TestRoleChange_UnprovenLossIsUnknown(t *testing.T) {
	for transactions, want := range map[int]string{0: "none", 2: "unknown"} {
		r := RoleChange{From: "b", FromTimeline: 1, Timeline: 2, Rule: quorumRule, Unproven: true}
		r.addEvidence([]Loss{{Member: "b", Timeline: 1, Transactions: transactions, Awaited: true}}, nil)
		if got := r.LossText(); got != want {
			t.Errorf("%d discarded transactions: got %q, want %q", transactions, got, want)
		}
	}
}

func TestRoleChange_NoLossNeedsAllEvidence(t *testing.T) {
	awaited := Loss{Member: "b", Timeline: 1, Bytes: 90, Transactions: 2, Awaited: true}
	lowered := Loss{Member: "b", Timeline: 1, Bytes: 90, Transactions: 2}
	for _, c := range []struct {
		name, rule string
		loss       Loss
		period     Ending
		want       string
	}{
		{"commits in flight", quorumRule, awaited, EndedByStandby, "none"},
		{"the old leader is absent", quorumRule, Loss{}, EndedByStandby, "unknown"},
		{"lowered synchronous_commit", quorumRule, lowered, EndedByStandby, "2 transactions"},
		{"asynchronous or forced", "race.acquire", awaited, EndedByStandby, "2 transactions"},
		{"unprotected", quorumRule, awaited, EndedByLeader, "2 transactions"},
		{"unprotected without a recorded end", quorumRule, awaited, "", "2 transactions"},
	} {
		r := RoleChange{From: "b", FromTimeline: 1, Timeline: 2, Rule: c.rule}
		r.addEvidence([]Loss{c.loss}, []Unprotected{{Timeline: 1, EndedBy: c.period}})
		if r.LossText() != c.want || r.Lossless {
			t.Errorf("%s: got %q, lossless: %t", c.name, r.LossText(), r.Lossless)
		}
	}
}

func TestEvents_ShowChangeThatItsLeaderDidNotRecord(t *testing.T) {
	change := func(second int64, from, to string) RoleChange {
		return RoleChange{Time: time.Unix(second, 0), From: from, To: to, Cause: LeaderLost}
	}
	// The third record was stored late.
	events := Log{RoleChanges: []RoleChange{change(1, "a", "b"), change(3, "c", "a"), change(2, "b", "c"), change(4, "b", "c")}}.Events()
	if len(events) != 5 || !strings.HasPrefix(events[3].Summary, "earlier role change: a -> b") {
		t.Errorf("got %+v, want the change from a to b before the last one", events)
	}
}

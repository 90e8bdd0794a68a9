package history

import (
	"fmt"
	"testing"
	"time"
)

func TestProtection_StoredPeriods(t *testing.T) {
	starts := protection{member: "a", epoch: 1, timeline: 1}
	for name, tt := range map[string]struct {
		events []protection
		want   string
	}{
		"protected from the start": {[]protection{{member: "a", ending: EndedByStandby}}, ""},
		"ends once": {[]protection{
			starts, {member: "a", epoch: 1, ending: EndedByStandby}, {member: "a", epoch: 1, ending: EndedByMode},
		}, "a:standby "},
		"outlasts a restart": {[]protection{starts, {member: "a", epoch: 2}}, "a: "},
		"protected successor": {[]protection{
			starts, {member: "b", epoch: 2, ending: EndedByStandby},
		}, "a:leader_change "},
		"unprotected successor":  {[]protection{starts, {member: "b", epoch: 2}}, "a:leader_change b: "},
		"blocked successor":      {[]protection{starts, {member: "b", epoch: 2, blocked: true}}, "a:leader_change "},
		"blocked from the start": {[]protection{{member: "a", blocked: true}}, ""},
		"standby catches up":     {[]protection{starts, {member: "a", epoch: 1, timeline: 1, blocked: true}}, "a: "},
		"restore in place": {[]protection{
			starts, {member: "a", epoch: 2, timeline: 2}, {member: "a", epoch: 2, timeline: 2, ending: EndedByStandby},
		}, "a:recovery a:standby "},
		"crash":         {[]protection{starts, {member: "a", epoch: 1, timeline: 1, crashed: true}}, "a:recovery a: "},
		"delayed write": {[]protection{{member: "b", epoch: 2}, starts}, "b: "},
	} {
		var list []Unprotected
		for i, p := range tt.events {
			p.since = time.Unix(int64(i), 0)
			list = p.apply(p.apply(list)) // as after a lost response
		}
		got := ""
		for _, u := range list {
			got += fmt.Sprintf("%s:%s ", u.Member, u.EndedBy)
		}
		if got != tt.want {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}

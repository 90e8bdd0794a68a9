package server

import (
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/election"
)

// Each character is one second. In the events, '-' is a healthy leader, 'u' an unresponsive standby, 'f' a test that fails,
// 'b' a test that is blocked, and 't' the successful end of a test. 'W' means that the standby reports working disks.
// 'U' and 'T' are like 'u' and 't', but with a healthy leader.
func TestDiskEvidence(t *testing.T) {
	t.Parallel()
	for name, c := range map[string][2]string{
		"healthy standby":       {"--ttt-", "..WWW."},
		"blocked test":          {"bbbbbbbttttttttttt", ".................W"},
		"failing tests":         {"fffffffttttttttttt", ".................W"},
		"unresponsive server":   {"uuuuuuuttttttttttt", ".................W"},
		"several symptoms":      {"uuuffbbttttttttttt", ".................W"},
		"stalls after a test":   {"tuuuuuuttttttttttt", "W................W"},
		"briefly unresponsive":  {"tuuutuuut", "W...W...W"},
		"slow disk":             {"bbbbtbbbbtbbbbt", "....WWW..WWW..W"},
		"leader's second stall": {"t--------t", "W........W"},
		"gap in the report":     {"uuuuuu-----uuuuttttttttttt", ".........................W"},
		"unresponsive in a gap": {"uUUUUUuttttttttttt", ".................W"},
		"recovery in a gap":     {"uuuubbbT-----ttttt", ".................W"},
		"several gaps":          {"uuu-----fff-----bbttttttttttt", "............................W"},
		"success between gaps":  {"uuuu-----t-----uuuut", ".........W.........W"},
		"much later stall":      {"uuuuuuu" + strings.Repeat("-", 30) + "t", strings.Repeat(".", 37) + "W"},
	} {
		var e diskEvidence
		var start election.Instant
		v := election.View{Now: time.Hour}
		v.Policy.LoopWait, v.Local.Role = 2*time.Second, election.RoleStandby
		v.Store.Cluster.Leader.Name, v.Store.Cluster.Leader.Present = "a", true
		got := make([]byte, len(c[0]))
		for i, event := range c[0] {
			v.Now += time.Second
			v.Store.Cluster.Members = []election.Member{{Name: "a", Stalled: !strings.ContainsRune("-UT", event)}}
			if v.Local.Server = election.ServerRunning; event == 'u' || event == 'U' {
				v.Local.Server = election.ServerUnresponsive
			}
			if e.observe(&v) && start == 0 {
				start = v.Now
			}
			if event == 't' || event == 'T' {
				e.recordSuccess(start, v.Now, v.Policy.LoopWait)
			}
			if event != 'b' {
				start = 0
			}
			if got[i] = '.'; e.works(&v) {
				got[i] = 'W'
			}
		}
		if string(got) != c[1] {
			t.Errorf("%s:\nevents %s\ngot    %s\nwant   %s", name, c[0], got, c[1])
		}
	}
}

package history

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// detect returns the interruptions in a script with one letter for each second. A dot is a healthy primary.
func detect(script string) string {
	var d detector
	var found []string
	var frozen time.Duration
	base := Sample{Interval: time.Second, Up: true, Checkpointer: 1, Now: time.Minute}
	for n, letter := range script {
		base.Now += time.Second
		base.ObservedAt, base.Wall = base.Now, time.Unix(0, int64(base.Now))
		lasted := time.Duration(n-len(strings.TrimRight(script[:n], string(letter)))) * time.Second
		s, decided := base, decisions{}
		switch letter {
		case '_': // the agent does not run
			frozen += time.Second
			continue
		case 'd', 'L', 'o':
			s.Up, s.Down = false, true
			base.Started, decided.replaced = s.Wall, letter == 'o'
			if letter == 'L' {
				decided.observe(&election.View{Now: s.Now}, &election.Plan{Rule: "lease.expiring"})
			}
		case 'R':
			decided.observe(&election.View{Now: s.Now}, &election.Plan{Rule: "leader.restart_command"})
		case 'j':
			s.Busy = true
		case 'c':
			base.Checkpointer++
			s = base
		case 'r': // recovery has replayed a commit from before the boot
			s.LastCommit = s.Wall.Add(-time.Hour)
		case '~': // the observation is from before the pause
			s.ObservedAt -= frozen + time.Second
		case '?':
			s.Up = false
		case 's':
			s.StandbyWait = lasted
		case 'w':
			s.WALWait = 1
		case 'b':
			s.WALWait = pgstate.LSN(n)
		}
		if i := d.observe(s, decided); i != nil {
			found = append(found, string(i.Cause)+" "+i.DurationText())
		}
		frozen = 0
	}
	return strings.Join(found, "; ")
}

func TestDetector_CausesAndDurations(t *testing.T) {
	for _, c := range []struct{ name, script, want string }{
		{"restart of the agent", "??...", ""},
		{"slow status query", ".???..", ""},
		{"busy disk", ".bbbb..", ""},
		{"brief waits", ".s.w..", ""},
		{"role changes", ".ssLdoodd...", ""},
		{"frozen standby", "oo__od...", ""},
		{"standbys", ".ssss..", "standby_wait 3s to 5s"},
		{"disk", ".www?..", "stalled 2s to 5s"},
		{"paused agent", "..__...", ""},
		{"fenced while frozen", "..__~Ld..", "lease_lost 1s to 6s"},
		{"one fault leads to another", ".wwwsss..", "stalled 5s to 7s"},
		{"separate faults", ".ww.ss..", "stalled 1s to 3s; standby_wait 1s to 3s"},
		{"demotion", ".sssLdd..", "lease_lost 5s to 7s"},
		{"restart", ".Rdd..", "restart 1s to 3s"},
		{"restart after a long checkpoint", ".Rjjdd..", "restart 1s to 3s"},
		{"canceled restart", ".R..dd..", "server_down 1s to 3s"},
		{"crash between observations", "..c..", "crash at most 1s"},
		{"crash with a long recovery", "ood..?c..", "crash at most 2s"},
		{"boot", "?ddd..", "server_down at least 2s"},
		{"boot after a power cut", "?dddr.", "server_down 2s to 1h0m0s"},
		{"ended before a role change", ".ss.o", "standby_wait 1s to 3s"},
	} {
		if got := detect(c.script); got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

func TestStopReason_RulesExist(t *testing.T) {
	explained := slices.DeleteFunc(election.Rules(), func(r election.RuleDoc) bool {
		return stopReason(&election.View{}, &election.Plan{Rule: r.ID}).cause == ""
	})
	if len(explained) != 6 {
		t.Errorf("stopReason names 6 rules, of which %d exist", len(explained))
	}
}

package election

import (
	"testing"
	"time"
)

// fallbackRows covers the changes between pg_rewind and the clone sources after repeated failures.
func fallbackRows() []row {
	after := func(name string, want Action, results ...JobResult) row {
		return row{
			name: name, view: downStandby(), rule: "member.down_diverged", problem: true, want: []Action{want},
			with: func(v *View) {
				v.Local.Divergence, v.Local.DivergenceFor, v.Results = DivergenceRewind, leaderRev, results
			},
		}
	}
	rewind, damaged := Rewind{Source: "a", ConnURL: urlOf("a")}, failed(JobRewind, ClassData, 2, time.Hour)
	series := func(kind JobKind, classes ...FailureClass) (results Results) {
		for _, class := range classes {
			results = results.With(failed(kind, class, 0, time.Hour))
		}
		return results
	}
	unstartable := failed(JobStart, ClassData, 2, time.Hour)
	fromC := Clone{Source: "c", ConnURL: urlOf("c"), Upstream: "a", UpstreamConnURL: urlOf("a")}
	return []row{
		after("an unreachable source is retried without a limit", rewind, failed(JobRewind, ClassPeer, 100, time.Minute)),
		after("and uses up no attempt", rewind, series(JobRewind, ClassPeer, ClassPeer, ClassStore, ClassOther)...),
		after("nor restores one", cloneOf("a"), series(JobRewind, ClassOther, ClassPeer, ClassOther)...),
		after("a local cause is retried four times", rewind, failed(JobRewind, ClassEnv, 4, 8*time.Second)),
		after("then a clone is tried", cloneOf("a"), failed(JobRewind, ClassEnv, 5, 0)),
		{
			name: "data that does not start is kept while the leader cannot be reached for a comparison",
			view: downStandby(), rule: "member.compare", want: []Action{CompareHistory{Leader: "a"}},
			with: func(v *View) {
				v.Results = append(series(JobCompare, ClassPeer, ClassPeer, ClassPeer, ClassOther), unstartable)
			},
		},
		after("and the rewind again if the clone fails too", rewind,
			failed(JobClone, ClassPeer, 1, 15*time.Second), failed(JobRewind, ClassEnv, 5, 16*time.Second)),
		after("a refused rewind is retried while the clone fails", rewind,
			failed(JobClone, ClassEnv, 4, 0), failed(JobRewind, ClassRefused, 2, time.Minute)),
		after("a standby is the source after three failed clones", fromC, failed(JobClone, ClassOther, 3, time.Hour), damaged),
		after("the leader takes turns with it", cloneOf("a"), failed(JobClone, ClassOther, 4, time.Hour), damaged),
		after("a local cause does not change the source", cloneOf("a"), failed(JobClone, ClassEnv, 3, time.Hour), damaged),
	}
}

func TestGuard_RefusesCloneAfterUnreachableRewind(t *testing.T) {
	for class, refused := range map[FailureClass]bool{ClassPeer: true, ClassData: false} {
		v := downStandby()
		v.Local.Divergence, v.Local.DivergenceFor = DivergenceRewind, leaderRev
		v.Results = Results{failed(JobRewind, class, 9, time.Hour)}
		if why := Violation(v, do("test", cloneOf("a"))); (why != "") != refused {
			t.Errorf("after failures of class %s: %q", class, why)
		}
		// Such data must not be rewound, so only the clone remains.
		v.Local.DivergedCommits = true
		v.Store.Cluster.LeaderEpoch.Unproven = v.Local.Timeline
		if why := Violation(v, do("test", cloneOf("a"))); why != "" {
			t.Errorf("with commits that may have been acknowledged, after failures of class %s: %q", class, why)
		}
	}
}

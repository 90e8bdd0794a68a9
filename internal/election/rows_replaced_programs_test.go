package election

import "time"

// replacedProgramRows covers the restarts of servers that cannot stream or cannot load a library.
func replacedProgramRows() []row {
	restart := []Action{RestartServer{}}
	// failing is a standby that has lost its stream, and whose upstream has accepted connections since.
	failing := func(d time.Duration, libraries Libraries, with func(*View)) func(*View) {
		return func(v *View) {
			l := &v.Local
			l.Streaming, l.StreamingLostAt, l.Libraries = false, v.Now-d, libraries
			l.StreamFailure = StreamFailure{Since: v.Now - d, CheckedAt: v.Now}
			l.Divergence, l.DivergenceFor = DivergenceNone, leaderRev
			v.Results = Results{{Kind: JobCompare, At: v.Now}}
			with(v)
		}
	}
	restarts := func(name string, with func(*View)) row {
		return row{
			name: name, view: healthyStandby(), rule: "member.restart_to_stream", problem: true, with: with, want: restart,
		}
	}
	stays := func(name string, problem bool, with func(*View)) row {
		return row{
			name: name, view: healthyStandby(), rule: "member.not_streaming", problem: problem, wake: time.Second, with: with,
		}
	}
	updated, as := Libraries{Replaced: true, Receiver: "undefined symbol"}, func(*View) {}
	inUse := Libraries{Replaced: true, InUse: "undefined symbol"}
	return []row{
		restarts("a standby that cannot load the WAL receiver restarts at once", failing(time.Second, updated, as)),
		restarts("also if it has never streamed", failing(time.Second, updated, func(v *View) { v.Local.Restarted = true })),
		stays("not while it replays or its upstream is down", false,
			failing(time.Second, updated, func(v *View) { v.Local.StreamFailure = StreamFailure{} })),
		stays("not on a check from before the loss of the stream", false,
			failing(time.Second, updated, func(v *View) { v.Local.StreamingLostAt = v.Now })),
		stays("not on an old check", false,
			failing(3*time.Second, updated, func(v *View) { v.Local.StreamFailure.CheckedAt -= streamFailureAge })),
		stays("not before the leader is promoted", false,
			failing(time.Second, updated, func(v *View) { setMember(v, "a", func(m *Member) { m.Role = "replica" }) })),
		stays("not in a pause", false, failing(time.Second, updated, func(v *View) { v.Policy.Pause = true })),
		stays("not right after a failed restart", false, failing(time.Second, updated, func(v *View) {
			v.Results = v.Results.With(failed(JobRestart, ClassEnv, 0, 0))
		})),
		stays("a restart cannot repair a library that the current program cannot load", true,
			failing(StreamFailureTimeout, Libraries{Receiver: "invalid ELF header"}, as)),
		stays("an unknown cause gets time to pass", true, failing(StreamFailureTimeout-time.Second, Libraries{}, as)),
		restarts("an abandoned timeline needs no time",
			failing(time.Second, Libraries{}, func(v *View) { v.Local.StreamFailure.Abandoned = 2 })),
		restarts("also while it catches up after its start", failing(time.Second, Libraries{}, func(v *View) {
			v.Local.StreamFailure.Abandoned, v.Local.Restarted = 2, true
		})),
		restarts("and then one restart", failing(StreamFailureTimeout, Libraries{}, as)),
		stays("but no second one", true,
			failing(StreamFailureTimeout, Libraries{}, func(v *View) { v.Local.Restarted = true })),
		{
			name: "the leader of a standby cluster restarts too", view: standbyLeader(), rule: "remote.restart_to_stream",
			problem: true, with: failing(time.Second, updated, as), want: restart,
		},
		{
			name: "a voter that streams is not restarted for its libraries", view: healthyStandby(), rule: "member.steady",
			with: func(v *View) { v.Local.Libraries = Libraries{Replaced: true, Receiver: "error", InUse: "error"} },
		},
		{
			name: "a primary restarts for a library that is in use", view: healthyLeader(), problem: true, want: restart,
			rule: "leader.restart_for_libraries", with: func(v *View) { v.Local.Libraries = inUse },
		},
		{
			name: "but not for replaced programs that work", view: healthyLeader(), rule: "leader.steady",
			with: func(v *View) { v.Local.Libraries = updated },
		},
	}
}

package server

import (
	"time"

	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
)

// Tasks returns the background tasks that maintain the server.
func (s *Server) Tasks() []*task.Task {
	always := task.Always()
	writable := task.Scope{Name: "while its server is the primary", Active: election.LeadsRunning}
	calm := task.Scope{Name: "while the server answers and no job runs", Active: s.facts.calm}
	served := task.Scope{Name: "while the server answers, no job runs and there is no pause", Active: func(v *election.View) bool { return s.facts.calm(v) && !v.Policy.Pause }}
	idle := task.Scope{Name: "while no job runs", Active: func(v *election.View) bool { return v.Job.Kind == election.JobNone }}
	standby := task.Scope{Name: "while the server is a standby and no job runs", Active: func(v *election.View) bool {
		return v.Local.Server == election.ServerRunning && v.Local.Role == election.RoleStandby && v.Job.Kind == election.JobNone
	}}
	stopping := task.Scope{Name: "while a shutdown waits for receivers", Active: func(*election.View) bool { return s.left.Load() != nil }}
	return []*task.Task{
		{Step: task.Named("remember for the next start"), While: always, Timeout: fencerCall, Due: s.unsavedState},
		{Step: task.Named("remember who has slots"), While: always, Timeout: fencerCall, Due: s.serverSlots.unsaved},
		{Step: task.Named("remember the settings of a start"), While: always, Timeout: fencerCall, Due: s.startedWork, First: true},
		{Step: task.Named("end the streams of others"), While: stopping, Timeout: member.FastPatience, Due: s.streamsWork},
		{Step: task.Named("let others receive WAL"), While: always, Timeout: fencerCall, Due: s.ownLog.work},
		{Step: task.Named("keep the password file"), While: standby, Interval: 10 * time.Second, Timeout: lookTimeout, Due: task.Whenever(s.pg.KeepPassFile)},
		{Step: task.Named("archive the timelines that were left out"), While: writable, Interval: time.Second, Timeout: 5 * time.Minute, Due: s.reservedWork},
		{Step: task.Named("archive the end of a former primary"), While: calm, Interval: 5 * time.Second, Timeout: archiveTime, Due: s.owedWork},
		{Step: task.Named("rotate the server's log"), While: always, Interval: time.Minute, Timeout: time.Minute, Due: task.Whenever(s.rotateLog)},
		{Step: task.Named("look for what keeps clients from writing"), While: writable, Interval: obstacleLook, Timeout: lookTimeout, Due: task.Whenever(s.findObstacles)},
		{Step: task.Named("end a shutdown that waits for clients"), While: served, Interval: 5 * time.Second, Timeout: fencerCall, Due: task.Whenever(s.endSmartStop)},
		{Step: task.Named("end a receiver that hangs"), While: standby, Interval: 5 * time.Second, Timeout: fencerCall, Due: task.Whenever(s.endHungReceiver)},
		{Step: task.Named("look for full file systems"), While: standby, Interval: obstacleLook, Timeout: lookTimeout, Due: task.Whenever(s.findFullDisks)},
		{Step: task.Named("look at the archiver"), While: calm, Interval: archiverLook, Timeout: checkTime, Due: task.Whenever(s.checkArchiver)},
		{Step: task.Named("compare settings"), While: calm, Timeout: checkTime, Due: s.settingsWork},
		{Step: task.Named("try logins"), While: calm, Timeout: checkTime, Due: s.accessWork},
		{Step: task.Named("remove old data"), While: idle, Interval: time.Minute, Timeout: time.Minute, Due: s.retiredWork},
		{Step: task.Named("look for space for a copy"), While: idle, Interval: time.Second, Timeout: time.Minute, Due: s.spaceWork},
	}
}

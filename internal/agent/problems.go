package agent

import (
	"strings"

	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
)

// endProblems takes back what nobody looks after any more: what is said of a server that is down, of the clients and the declared
// settings of a member that does not lead, and of making a cluster that is there.
func (a *Agent) endProblems(v *election.View) {
	var over []string
	if v.Local.Server == election.ServerDown {
		over = append(over, "postgresql", "replay", "senders", "archiver", "settings in force", "disk")
	}
	if v.Local.Role == election.RolePrimary { // of which "writes" says the same
		over = append(over, "disk")
	}
	if !election.LeadsRunning(v) && v.Local.Server != election.ServerSilent { // which may be one of them
		over = append(over, "writes", "clients")
	}
	if !v.Own.Held() {
		over = append(over, declaredTopic)
	}
	if v.Store.Cluster.Initialize.State == election.BootstrapDone {
		over = append(over, "initdb")
	}
	for _, topic := range over {
		a.SetProblems(topic)
	}
}

// unarchived says that a member that reads the archive only has been given none to read.
const unarchived = "tags.nostream: this member replicates from the archive only, and no restore_command is set: nothing arrives"

// troubleWords are all troubles of the moment. The last plan's comes first.
func (a *Agent) troubleWords(last election.Plan) []string {
	var out []string
	if last.Trouble {
		out = append(out, last.Reason)
	}
	if why := a.server.NoSpace(); why != "" && !strings.Contains(last.Reason, why) {
		out = append(out, why) // a standby that goes on says nothing of it by itself
	}
	st, alive := a.m.Fencer.State()
	if st.Wire == fencer.WireFailed {
		out = append(out, "the server is not fenced on the wire (pgha.network_fence): the fencer may not, or cannot; its log says why")
	}
	if old := server.OtherBuild(st, alive); old != "" {
		out = append(out, old)
	}
	out = append(out, a.stalled()...)
	starved := false
	a.facts.With(func(f *server.Facts) {
		if f.StoreErr != "" {
			out = append(out, "etcd does not answer this member: "+f.StoreErr)
		}
		standby := f.Answering && f.Local.Role == election.RoleStandby
		starved = standby && dcs.DecodeTags(f.Config.Tags).NoStream && f.Observation.RestoreCommand == ""
	})
	out = a.Tracker.AppendTo(out)
	if starved {
		out = append(out, unarchived)
	}
	if before := a.starved.Swap(starved); starved && !before {
		a.Log.Warn(unarchived)
	}
	return out
}

// NoteEtcd takes up what is wrong with single servers of etcd while others answer.
func (a *Agent) NoteEtcd(problems []string) { a.SetProblems("etcd", problems...) }

// NoteRestart takes up which settings of the file, as it was read again, wait for a restart of the agent.
func (a *Agent) NoteRestart(settings []string) {
	if len(settings) == 0 {
		a.SetProblems("reload")
		return
	}
	a.SetProblems("reload", "changed in the configuration file, and in force only when the agent is restarted (PostgreSQL runs on): "+strings.Join(settings, ", "))
}

// NoteReloaded takes up why a section of the file, as it was read again, could not be taken over; nil: it was.
func (a *Agent) NoteReloaded(section string, err error) {
	if err == nil {
		a.SetProblems("reload " + section)
		return
	}
	a.SetProblems("reload "+section, section+": what the configuration file says now is not all in force: "+err.Error()+"; mend it, and reload again")
}

// NoteRest takes up where the REST API answers after the file was read again, or why it goes on answering where it did: nobody is told
// an address at which nobody answers.
func (a *Agent) NoteRest(now config.RestAPI, err error) {
	if err != nil {
		a.SetProblems("restapi", "restapi: what the configuration file says now is not in force, the API answers as before: "+err.Error()+
			"; correct it, or restart the agent (PostgreSQL runs on)")
		return
	}
	a.facts.With(func(f *server.Facts) {
		c := *f.Config
		c.RestAPI = now
		f.SetConfig(&c, f.Dynamic)
		f.InvalidateMemberKey()
	})
	a.SetProblems("restapi")
	a.poke()
}

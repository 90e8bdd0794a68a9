package agent

import (
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
)

// troubles are what this member has to say about its surroundings, whatever it decides: GET /pgha/why
// and `pghactl list` show them for as long as they last.
type troubles struct {
	log *zap.Logger
	now func() election.Instant
	why *journal
	// changed has the member publish what is said by now.
	changed func()

	mu       sync.Mutex
	garbled  []dcs.Garbled       // keys in the store that nobody can read
	standing map[string][]string // by topic: what is wrong until setProblems says otherwise
	lately   []incident          // what happened and is over
}

// setProblems replaces what is wrong with a topic, such as "etcd"; without any, all is well there. `list` and `why` show each
// sentence as it stands, so it names the value, the field and the remedy. A new one is logged once.
func (t *troubles) setProblems(topic string, problems ...string) {
	fresh, changed := t.note(topic, problems...)
	for _, p := range fresh {
		t.log.Warn("problem", zap.String("topic", topic), zap.String("problem", p))
	}
	if changed && len(problems) == 0 {
		t.log.Info("no problem any more", zap.String("topic", topic))
	}
	if changed {
		t.changed()
	}
}

// note is setProblems for who says it in the log himself. It returns the new ones, and whether anything changed.
func (t *troubles) note(topic string, problems ...string) (fresh []string, changed bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	before := t.standing[topic]
	if slices.Equal(before, problems) {
		return nil, false
	}
	if t.standing == nil {
		t.standing = map[string][]string{}
	}
	t.standing[topic] = slices.Clone(problems)
	return slices.DeleteFunc(slices.Clone(problems), func(p string) bool { return slices.Contains(before, p) }), true
}

// has says that something is wrong with a topic.
func (t *troubles) has(topic string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.standing[topic]) > 0
}

// endProblems takes back what nobody looks after any more: what is said of a server that is down, of the clients and the declared
// settings of a member that does not lead, and of making a cluster that is there.
func (t *troubles) endProblems(v *election.View) {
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
		t.setProblems(topic)
	}
}

// tellWhile says a sentence in `list` if something has not ended after a while, and until it has.
func (t *troubles) tellWhile(topic string, after time.Duration, words string) (ended func()) {
	told := make(chan struct{})
	late := time.AfterFunc(after, func() {
		defer close(told)
		t.setProblems(topic, words)
	})
	return func() {
		if !late.Stop() {
			<-told
			t.setProblems(topic)
		}
	}
}

// incident is something that people should know of although it is over, until then.
type incident struct {
	what  string
	until election.Instant
}

// How long, and how many of them, `why` and `list` show.
const (
	incidentShown = 10 * time.Minute
	incidentsKept = 10
)

// happened tells of an incident: in the log, in the journal of `why`, and for a while as a trouble.
func (t *troubles) happened(id, what string) {
	t.log.Warn(what, zap.String("event", id))
	t.why.event(id, what)
	t.mu.Lock()
	defer t.mu.Unlock()
	now := t.now()
	l := slices.DeleteFunc(t.lately, func(i incident) bool { return i.what == what || i.until < now })
	l = append(l, incident{what, now + incidentShown})
	t.lately = l[max(0, len(l)-incidentsKept):]
}

func garbledWords(g dcs.Garbled) string { return "in the consensus store, " + g.String() }

// noteGarbled takes up which keys cannot be read. The leader repairs most of them within moments:
// a look at the present would miss them.
func (t *troubles) noteGarbled(now []dcs.Garbled) {
	t.mu.Lock()
	before := t.garbled
	t.garbled = now
	t.mu.Unlock()
	for _, g := range now {
		if !slices.Contains(before, g) {
			t.happened("etcd.garbled", garbledWords(g))
		}
	}
}

// add says all of them after what was said already.
func (t *troubles) add(said []string) []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, g := range t.garbled {
		said = append(said, garbledWords(g))
	}
	for _, topic := range slices.Sorted(maps.Keys(t.standing)) {
		said = append(said, t.standing[topic]...)
	}
	for _, i := range t.lately {
		if t.now() < i.until && !slices.Contains(said, i.what) {
			said = append(said, i.what)
		}
	}
	return said
}

// unarchived says that a member that reads the archive only has been given none to read.
const unarchived = "tags.nostream: this member replicates from the archive only, and no restore_command is set: nothing arrives"

// troubleWords are all troubles of the moment. The last plan's comes first.
func (a *Agent) troubleWords(last election.Plan) []string {
	var out []string
	if last.Trouble {
		out = append(out, last.Reason)
	}
	if why := a.server.noSpace(); why != "" && !strings.Contains(last.Reason, why) {
		out = append(out, why) // a standby that goes on says nothing of it by itself
	}
	st, alive := a.m.Fencer.State()
	if st.Wire == fencer.WireFailed {
		out = append(out, "the server is not fenced on the wire (pgha.network_fence): the fencer may not, or cannot; its log says why")
	}
	if old := otherBuild(st, alive); old != "" {
		out = append(out, old)
	}
	out = append(out, a.stalled()...)
	starved, before := false, false
	a.facts.with(func(f *facts) {
		if f.StoreErr != "" {
			out = append(out, "etcd does not answer this member: "+f.StoreErr)
		}
		standby := f.Answering && f.Local.Role == election.RoleStandby
		starved, before = standby && dcs.DecodeTags(f.cfg.Tags).NoStream && f.obs.RestoreCommand == "", f.starved
		f.starved = starved
	})
	out = a.troubles.add(out)
	if starved {
		out = append(out, unarchived)
	}
	if starved && !before {
		a.log.Warn(unarchived)
	}
	return out
}

// NoteEtcd takes up what is wrong with single servers of etcd while others answer.
func (a *Agent) NoteEtcd(problems []string) { a.setProblems("etcd", problems...) }

// NoteRestart takes up which settings of the file, as it was read again, wait for a restart of the agent.
func (a *Agent) NoteRestart(settings []string) {
	if len(settings) == 0 {
		a.setProblems("reload")
		return
	}
	a.setProblems("reload", "changed in the configuration file, and in force only when the agent is restarted (PostgreSQL runs on): "+strings.Join(settings, ", "))
}

// NoteReloaded takes up why a section of the file, as it was read again, could not be taken over; nil: it was.
func (a *Agent) NoteReloaded(section string, err error) {
	if err == nil {
		a.setProblems("reload " + section)
		return
	}
	a.setProblems("reload "+section, section+": what the configuration file says now is not all in force: "+err.Error()+"; mend it, and reload again")
}

// NoteRest takes up where the REST API answers after the file was read again, or why it goes on answering where it did: nobody is told
// an address at which nobody answers.
func (a *Agent) NoteRest(now config.RestAPI, err error) {
	if err != nil {
		a.setProblems("restapi", "restapi: what the configuration file says now is not in force, the API answers as before: "+err.Error()+
			"; correct it, or restart the agent (PostgreSQL runs on)")
		return
	}
	a.facts.with(func(f *facts) {
		c := *f.cfg
		c.RestAPI = now
		f.configure(&c, f.dynamic)
		f.KeyStale = true
	})
	a.setProblems("restapi")
	a.poke()
}

package postgres

import (
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres/conf"
)

// PostgreSQL counts what a standby says it has flushed, and does not ask of which history. A standby that had received
// more than the new primary, and connects to it, names its own end at once: from then on commits up to that position
// return although no other server has them (docs/safety.md, hole 21). So where a standby may be ahead, the setting
// names it in a way that no standby's name matches, until it was seen to follow the primary's own timeline.

// doubt ends the name of such a standby.
const doubt = " (history not proven)"

// followsHere says whether a standby of this primary, whose timeline began at a position, has log of that timeline.
// One that left an older timeline beyond the fork is never sent anything later than that, and says that it has more.
func (w WalSender) followsHere(begin election.LSN) bool {
	return w.State == "streaming" && begin < w.FlushLSN && w.FlushLSN <= w.SentLSN
}

// UnprovenStandby is the state of a standby that PostgreSQL says is streaming, and that has no log of the primary's own
// timeline: not yet, or because it went its own way.
const UnprovenStandby = "unproven"

// markUnproven has no standby count as streaming that does not follow the primary's own timeline (yet).
func (s *Server) markUnproven(o *Observation) {
	if o.Role != election.RolePrimary {
		return
	}
	if s.obs.timeline != o.Timeline {
		begin := election.LSN(0)
		if h, err := s.TimelineHistory(o.Timeline); err == nil && len(h) > 0 {
			begin = h[len(h)-1].Switch
		}
		s.obs.timeline, s.obs.begin = o.Timeline, begin
	}
	for i := range o.Replication {
		if w := &o.Replication[i]; w.State == "streaming" && !w.followsHere(s.obs.begin) {
			w.State = UnprovenStandby
		}
	}
}

// DoubtHistories says which standbys may be ahead of this one, which is about to be promoted.
func (s *Server) DoubtHistories(names []string) {
	s.sync.mu.Lock()
	defer s.sync.mu.Unlock()
	s.sync.unproven = append([]string{}, names...)
}

// inDoubt are the names that do not count yet; after a restart of the agent, those that a text says are. Callers hold s.sync.mu.
func (k *syncKnown) inDoubt(text string) []string {
	if k.unproven != nil {
		return k.unproven
	}
	out := []string{}
	if names, err := conf.ParseSyncNames(text); err == nil {
		for _, n := range names.Names {
			if strings.HasSuffix(n, doubt) {
				out = append(out, memberNamed(n))
			}
		}
	}
	return out
}

// HasProven says whether there is somebody for AdmitProven.
func (s *Server) HasProven(o Observation) bool {
	if o.Role != election.RolePrimary || !strings.Contains(o.SyncNames, doubt) || !s.sync.mu.TryLock() {
		return false // a change of the setting holds the lock, whose disk may hang
	}
	defer s.sync.mu.Unlock()
	return slices.ContainsFunc(s.sync.inDoubt(o.SyncNames), func(n string) bool { return o.follows(n) })
}

// believe takes those out of doubt that are not in the setting, and follow. Callers hold the lock.
func (k *syncKnown) believe(o Observation, text string) {
	if o.Role == election.RolePrimary {
		k.unproven = slices.DeleteFunc(k.unproven, func(n string) bool { return !strings.Contains(text, n+doubt) && o.follows(n) })
	}
}

// follows says that a standby of this name streams, which markUnproven has looked into.
func (o Observation) follows(name string) bool {
	return slices.ContainsFunc(o.Replication, func(w WalSender) bool { return w.State == "streaming" && strings.EqualFold(w.Member(), name) })
}

// AdmitProven has the standbys count that were in doubt and follow the primary's timeline by now.
func (s *Server) AdmitProven(ctx context.Context, o Observation, reload Reload) (admitted []string, err error) {
	text, admitted, err := s.admit(o)
	if err != nil || len(admitted) == 0 {
		return nil, err
	}
	if err := reload(ctx); err != nil {
		return admitted, fmt.Errorf("admit standbys: %w", err)
	}
	return admitted, s.nudge(ctx, text, admitted)
}

// admit changes the file. Commits waited for nobody's reply in the place of those names, so what was proven of the
// setting holds.
func (s *Server) admit(o Observation) (text string, admitted []string, err error) {
	if o.Role != election.RolePrimary {
		return "", nil, nil
	}
	s.files.Lock()
	defer s.files.Unlock()
	s.sync.mu.Lock()
	defer s.sync.mu.Unlock()
	was, _, err := s.fileSetting(SyncNamesSetting)
	if err != nil || !strings.Contains(was, doubt) {
		return "", nil, err
	}
	set, err := ParseSyncText(was)
	if err != nil {
		return "", nil, err
	}
	unproven := []string{}
	for _, n := range s.sync.inDoubt(was) {
		if o.follows(n) {
			admitted = append(admitted, n)
		} else {
			unproven = append(unproven, n)
		}
	}
	if text, err = settingText(set, unproven, s.sync.apartNow(was)); err != nil || text == was {
		return "", nil, err
	}
	if _, err := s.patchConfig(map[string]string{SyncNamesSetting: text}); err != nil {
		return "", nil, err
	}
	s.sync.unproven = unproven
	s.sync.doubted = append(s.sync.doubted, admitted...)
	if s.sync.text == was {
		s.sync.text = text
	}
	return text, admitted, nil
}

// nudge writes a little log once the walsenders know the new names: the reply that a commit waits for may have come
// before, and a standby repeats it only when there is something new.
func (s *Server) nudge(ctx context.Context, text string, names []string) error {
	ctx, cancel := context.WithTimeout(ctx, syncProofTime)
	defer cancel()
	conn, err := s.sessionAfterReload(ctx, showsSetting(text))
	if err != nil {
		return err
	}
	defer closeConn(conn)
	for counted := false; ; {
		if _, err := conn.Exec(ctx, canarySQL); err != nil || counted {
			return err
		}
		const query = "SELECT COALESCE(bool_and(sync_priority > 0), true) FROM pg_stat_replication WHERE application_name = ANY($1)"
		if err := conn.QueryRow(ctx, query, names).Scan(&counted); err != nil {
			return err
		}
		if err := pause(ctx, 2*time.Millisecond); err != nil {
			return err
		}
	}
}

// PostgreSQL has a commit confirmed by whoever bears a name of synchronous_standby_names, and anybody may call himself as he likes:
// a receiver of the log, a standby of another cluster, a forgotten old one. So where a stranger has a member's name, the setting asks
// for another that only the member has, and the member takes it (docs/safety.md, hole 24). Where nobody else has its name the member
// goes by that alone, as Patroni and people know it.

// ownName ends the name that only one member has: its address.
var ownName = regexp.MustCompile(` \([^() ]+:[0-9]+\)$`)

// nameLength is what PostgreSQL keeps of an application_name.
const nameLength = 63

// OwnName is the name that a member takes where a stranger has its plain one; empty: it cannot have any.
func OwnName(member, address string) string {
	name := member + " (" + address + ")"
	if len(name) > nameLength || strings.ContainsFunc(name, func(r rune) bool { return r < ' ' || r > '~' }) || memberNamed(name) != member || memberNamed(member) != member {
		return ""
	}
	return name
}

// memberNamed is the member that a name of the setting, or of a standby, is of.
func memberNamed(name string) string {
	return ownName.ReplaceAllString(strings.TrimSuffix(name, doubt), "")
}

// StrangerStandby is the state of a sender that has a member's name and is not known to be that member's.
const StrangerStandby = "stranger"

// UsesSlot says whether a sender uses the slot of the member whose name it has.
func (o *Observation) UsesSlot(w WalSender) bool {
	slot := election.SlotName(w.Member())
	return slices.ContainsFunc(o.Slots, func(s Slot) bool { return s.Physical && s.Name == slot && s.ActivePID == w.PID })
}

// Member is the member whose name the standby has, in whichever form.
func (w WalSender) Member() string { return memberNamed(w.ApplicationName) }

// TellApart has the setting name these members by the names that only they have. It takes effect with the next SetSync, which is
// wanted from now on: SyncNow says that the setting is not in force.
func (s *Server) TellApart(names map[string]string) {
	s.sync.mu.Lock()
	defer s.sync.mu.Unlock()
	s.sync.apart = maps.Clone(names)
}

// ToldApart are the members that the file names so.
func (s *Server) ToldApart() []string {
	text, _, err := s.fileSetting(SyncNamesSetting)
	if err != nil {
		return nil
	}
	return slices.Sorted(maps.Keys(apartIn(text)))
}

// Apart are the names that only one has and that the setting is to use.
func (s *Server) Apart() map[string]string {
	text, _, err := s.fileSetting(SyncNamesSetting)
	s.sync.mu.Lock()
	defer s.sync.mu.Unlock()
	if err != nil && s.sync.apart == nil {
		return map[string]string{}
	}
	return maps.Clone(s.sync.apartNow(text))
}

func apartIn(text string) map[string]string {
	out := map[string]string{}
	if names, err := conf.ParseSyncNames(text); err == nil {
		for _, n := range names.Names {
			if ownName.MatchString(n) {
				out[memberNamed(n)] = n
			}
		}
	}
	return out
}

// apartNow are the names that the setting is to use; after a restart of the agent, those that it does use. Callers hold s.sync.mu.
func (k *syncKnown) apartNow(text string) map[string]string {
	if k.apart != nil {
		return k.apart
	}
	return apartIn(text)
}

// settingText renders a setting with the names that count: of a standby in doubt none that anybody could have, of one that shares
// its name with a stranger the one that only it has.
func settingText(set election.SyncSetting, unproven []string, apart map[string]string) (string, error) {
	text, err := SyncText(set)
	if err != nil || text == "" || len(unproven)+len(apart) == 0 {
		return text, err
	}
	set.Names = slices.Clone(set.Names)
	for i, n := range set.Names {
		if slices.Contains(unproven, n) {
			set.Names[i] = n + doubt
		} else if own := apart[n]; own != "" {
			set.Names[i] = own
		}
	}
	return conf.RenderSyncNames(set)
}

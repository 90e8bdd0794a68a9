package postgres

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/postgres/conf"
)

// ApplicationName returns the name under which a member streams and is listed in synchronous_standby_names. That is the
// member name, unless PostgreSQL would truncate it or replace some of its characters. Such a name is shortened and gets
// a hash of the full name, so that two members never share one. ApplicationName does not change its own results.
func ApplicationName(member string) string {
	unprintable := func(r rune) bool { return r < ' ' || r > '~' }
	if len(member) <= nameLength && !strings.ContainsFunc(member, unprintable) {
		return member
	}
	readable := strings.Map(func(r rune) rune {
		if unprintable(r) {
			return '_'
		}
		return r
	}, member)
	sum := sha256.Sum256([]byte(member))
	suffix := fmt.Sprintf("~%x", sum[:6])
	return readable[:min(len(readable), nameLength-len(suffix))] + suffix
}

// SameStandby reports whether PostgreSQL would treat two members as the same standby. It ignores case.
func SameStandby(a, b string) bool { return strings.EqualFold(ApplicationName(a), ApplicationName(b)) }

func applicationNames(members []string) []string {
	names := slices.Clone(members)
	for i, name := range names {
		names[i] = ApplicationName(name)
	}
	return names
}

// MemberNames maps application names to member names, for the members whose two names differ.
type MemberNames map[string]string

// MemberNamesOf returns the MemberNames of the given members. It returns nil if no name differs.
func MemberNamesOf(members []string) (names MemberNames) {
	for _, member := range members {
		if app := ApplicationName(member); app != member {
			if names == nil {
				names = MemberNames{}
			}
			names[app] = member
		}
	}
	return names
}

// ResolveSenders makes WalSender.Member return the member names for the WAL senders of o.
func (n MemberNames) ResolveSenders(o *Observation) {
	for i := range o.Replication {
		o.Replication[i].member = n[o.Replication[i].ApplicationName]
	}
}

// ResolveSetting returns set with member names. A name that belongs to no known member stays as it is.
func (n MemberNames) ResolveSetting(set pgstate.SyncSetting) pgstate.SyncSetting {
	if len(n) == 0 {
		return set
	}
	set.Names = slices.Clone(set.Names)
	for i, app := range set.Names {
		if member, ok := n[app]; ok {
			set.Names[i] = member
		}
	}
	slices.Sort(set.Names)
	return set
}

// PostgreSQL trusts the flush position that a standby reports, without checking its history. A standby that had
// received more WAL than the new primary reports its higher position as soon as it connects. Commits up to that
// position then return although no other server has them (docs/development/proofs.md, hazard 21). A standby that may be
// ahead is therefore listed under a name that matches no standby, until it is seen to follow the primary's timeline.

// unprovenSuffix is appended to the name of such a standby.
const unprovenSuffix = " (history not proven)"

// followsTimeline reports whether a standby has WAL of the primary's timeline, which starts at begin. A standby that is
// past the fork on an older timeline is never sent WAL beyond the fork, so it reports more than it was sent. One that
// has skipped the first segment of the timeline cannot replay beyond the fork (hazard 27).
func (w WalSender) followsTimeline(begin pgstate.LSN) bool {
	const minSegmentSize = 1 << 20
	maySkip := begin != 0 && w.ReplayLSN == begin && w.FlushLSN/minSegmentSize > begin/minSegmentSize
	flushedBeyondFork := begin < w.FlushLSN && w.FlushLSN <= w.SentLSN
	return w.State == "streaming" && flushedBeyondFork && !maySkip
}

// UnprovenStandby is the state of a standby that PostgreSQL reports as streaming but that has no WAL of the primary's
// timeline, either not yet or because it has diverged.
const UnprovenStandby = "unproven"

// markUnproven sets UnprovenStandby on streaming standbys that do not follow the primary's timeline.
func (s *Status) markUnproven(o *Observation) {
	if o.Role != pgstate.RolePrimary {
		return
	}
	if s.obs.timeline != o.Timeline {
		begin := pgstate.LSN(0)
		if h, err := s.wal.TimelineHistory(o.Timeline); err == nil && len(h) > 0 {
			begin = h[len(h)-1].Switch
		}
		s.obs.timeline, s.obs.begin = o.Timeline, begin
	}
	for i := range o.Replication {
		if w := &o.Replication[i]; w.State == "streaming" && !w.followsTimeline(s.obs.begin) {
			w.State = UnprovenStandby
		}
	}
}

// MarkUnprovenStandbys records which standbys may be ahead of this one, which is about to be promoted.
func (s *SyncStandbys) MarkUnprovenStandbys(names []string) {
	s.state.mu.Lock()
	defer s.state.mu.Unlock()
	s.state.unproven = append([]string{}, applicationNames(names)...)
}

// unprovenNames returns the standbys that do not count yet. After an agent restart, they are recovered from the text of
// the setting. The caller must hold s.state.mu.
func (k *syncState) unprovenNames(text string) []string {
	if k.unproven != nil {
		return k.unproven
	}
	out := []string{}
	if names, err := conf.ParseSyncNames(text); err == nil {
		for _, n := range names.Names {
			if strings.HasSuffix(n, unprovenSuffix) {
				out = append(out, memberNamed(n))
			}
		}
	}
	return out
}

// HasProven reports whether AdmitProven has a standby to admit.
func (s *SyncStandbys) HasProven(o Observation) bool {
	if o.Role != pgstate.RolePrimary || !strings.Contains(o.SyncNames, unprovenSuffix) || !s.state.mu.TryLock() {
		return false // do not wait for a change of the setting, which may be stalled on disk I/O
	}
	defer s.state.mu.Unlock()
	return slices.ContainsFunc(s.state.unprovenNames(o.SyncNames), func(n string) bool { return o.follows(n) })
}

// clearProven forgets the unproven standbys that follow the primary's timeline and are not marked in the setting. The
// caller must hold s.state.mu.
func (k *syncState) clearProven(o Observation, text string) {
	if o.Role == pgstate.RolePrimary {
		k.unproven = slices.DeleteFunc(k.unproven,
			func(n string) bool { return !strings.Contains(text, n+unprovenSuffix) && o.follows(n) })
	}
}

// follows reports whether a standby of this name is streaming, as verified by markUnproven.
func (o Observation) follows(name string) bool {
	return slices.ContainsFunc(o.Replication, func(w WalSender) bool {
		return w.State == "streaming" && SameStandby(w.Member(), name)
	})
}

// AdmitProven restores the real names of unproven standbys that now follow the primary's timeline.
func (s *SyncStandbys) AdmitProven(ctx context.Context, o Observation, reload Reload) (admitted []string, err error) {
	text, admitted, err := s.admit(o)
	if err != nil || len(admitted) == 0 {
		return nil, err
	}
	if err := reload(ctx); err != nil {
		return admitted, fmt.Errorf("could not admit verified synchronous standbys: %w", err)
	}
	return admitted, s.nudge(ctx, text, admitted)
}

// admit updates the file. The marked names matched no standby, so the earlier proof of the setting remains valid.
func (s *SyncStandbys) admit(o Observation) (text string, admitted []string, err error) {
	if o.Role != pgstate.RolePrimary {
		return "", nil, nil
	}
	s.config.files.Lock()
	defer s.config.files.Unlock()
	s.state.mu.Lock()
	defer s.state.mu.Unlock()
	was, _, err := s.config.fileSetting(SyncNamesSetting)
	if err != nil || !strings.Contains(was, unprovenSuffix) {
		return "", nil, err
	}
	set, err := ParseSyncText(was)
	if err != nil {
		return "", nil, err
	}
	unproven := []string{}
	for _, n := range s.state.unprovenNames(was) {
		if o.follows(n) {
			admitted = append(admitted, n)
		} else {
			unproven = append(unproven, n)
		}
	}
	text, err = settingText(set, unproven, s.state.uniqueNames(was))
	if err != nil || text == was {
		return "", nil, err
	}
	if _, err := s.config.patchConfig(map[string]string{SyncNamesSetting: text}); err != nil {
		return "", nil, err
	}
	s.state.unproven = unproven
	s.state.possiblyActive = append(s.state.possiblyActive, admitted...)
	if s.state.text == was {
		s.state.text = text
	}
	return text, admitted, nil
}

// nudge writes a little WAL once the WAL senders have loaded the new names. The reply that a commit is waiting for may
// have arrived earlier, and a standby replies again only when there is new WAL.
func (s *SyncStandbys) nudge(ctx context.Context, text string, names []string) error {
	conn, err := s.conns.sessionAfterReload(ctx, showsSetting(text), syncProofTimeout)
	if err != nil {
		return err
	}
	defer closeConn(conn)
	ctx, cancel := context.WithTimeout(ctx, syncProofTimeout)
	defer cancel()
	for counted := false; ; {
		if _, err := conn.Exec(ctx, canarySQL); err != nil || counted {
			return err
		}
		const query = "SELECT COALESCE(bool_and(sync_priority > 0), true) FROM pg_stat_replication WHERE application_name = ANY($1)"
		if err := conn.QueryRow(ctx, query, names).Scan(&counted); err != nil {
			return err
		}
		if err := wait.For(ctx, 2*time.Millisecond); err != nil {
			return err
		}
	}
}

// PostgreSQL accepts a confirmation from any client whose application_name is in synchronous_standby_names, and clients
// choose that name freely: pg_receivewal, a standby of another cluster, or a forgotten old standby. If an unknown
// standby uses a member's name, the setting therefore lists a unique name, which the member then adopts
// (docs/development/proofs.md, hazard 24). Otherwise the member uses its plain name, as in Patroni.

// uniqueSuffix matches the suffix of a unique name, which is the member's address.
var uniqueSuffix = regexp.MustCompile(` \([^() ]+:[0-9]+\)$`)

// nameLength is the length to which PostgreSQL truncates application_name.
const nameLength = 63

// UniqueName returns the name that a member uses when an unknown standby has its plain name, or "" if no valid one can
// be formed.
func UniqueName(member, address string) string {
	name := member + " (" + address + ")"
	if len(name) > nameLength || strings.ContainsFunc(name, func(r rune) bool { return r < ' ' || r > '~' }) ||
		memberNamed(name) != member || memberNamed(member) != member {
		return ""
	}
	return name
}

// memberNamed returns the member that a name in the setting, or an application_name, refers to.
func memberNamed(name string) string {
	return uniqueSuffix.ReplaceAllString(strings.TrimSuffix(name, unprovenSuffix), "")
}

// UnknownStandby is the state of a WAL sender that uses a member's name but is not known to belong to that member.
const UnknownStandby = "unknown"

// UsesSlot reports whether a WAL sender uses the slot of the member whose name it has.
func (o *Observation) UsesSlot(w WalSender) bool {
	slot := pgstate.SlotName(w.Member())
	return slices.ContainsFunc(o.Slots, func(s Slot) bool {
		return s.Physical && s.Name == slot && s.ActivePID == w.PID
	})
}

// Member returns the member name in the standby's application_name, without any suffix.
func (w WalSender) Member() string { return cmp.Or(w.member, memberNamed(w.ApplicationName)) }

// SetUniqueNames makes the setting list these members by their unique names. The change takes effect with the next
// SetSync; until then SyncNow reports that the setting is not applied.
func (s *SyncStandbys) SetUniqueNames(names map[string]string) {
	s.state.mu.Lock()
	defer s.state.mu.Unlock()
	s.state.unique = maps.Clone(names)
}

// UniquelyNamed returns the members that the file lists by their unique names.
func (s *SyncStandbys) UniquelyNamed() []string {
	text, _, err := s.config.fileSetting(SyncNamesSetting)
	if err != nil {
		return nil
	}
	return slices.Sorted(maps.Keys(uniqueNamesIn(text)))
}

// UniqueNames returns the unique names that the setting should use, by member.
func (s *SyncStandbys) UniqueNames() map[string]string {
	text, _, err := s.config.fileSetting(SyncNamesSetting)
	s.state.mu.Lock()
	defer s.state.mu.Unlock()
	if err != nil && s.state.unique == nil {
		return map[string]string{}
	}
	return maps.Clone(s.state.uniqueNames(text))
}

func uniqueNamesIn(text string) map[string]string {
	out := map[string]string{}
	if names, err := conf.ParseSyncNames(text); err == nil {
		for _, n := range names.Names {
			if uniqueSuffix.MatchString(n) {
				out[memberNamed(n)] = n
			}
		}
	}
	return out
}

// uniqueNames returns the unique names that the setting should use. After an agent restart, they are recovered from the
// text of the setting. The caller must hold s.state.mu.
func (k *syncState) uniqueNames(text string) map[string]string {
	if k.unique != nil {
		return k.unique
	}
	return uniqueNamesIn(text)
}

// settingText renders a setting with the effective names: an unmatchable name for an unproven standby, and the unique
// name for a member whose plain name is ambiguous.
func settingText(set pgstate.SyncSetting, unproven []string, unique map[string]string) (string, error) {
	text, err := SyncText(set)
	if err != nil || text == "" || len(unproven)+len(unique) == 0 {
		return text, err
	}
	set.Names = applicationNames(set.Names)
	for i, n := range set.Names {
		if slices.Contains(unproven, n) {
			set.Names[i] = n + unprovenSuffix
		} else if own := unique[n]; own != "" {
			set.Names[i] = own
		}
	}
	return conf.RenderSyncNames(set)
}

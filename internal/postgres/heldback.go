package postgres

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/postgres/conf"
)

// PostgreSQL checks a setting when it reads it, and some only when it starts: whether there is memory for shared_buffers, a
// certificate for ssl, a folder for its sockets. Such a mistake reaches all members and shows at the next restart of each. So
// the settings of the last good start are kept, and hold until the new ones are changed.

// startedFile has the user's settings with which the server last started.
const startedFile = "started.json"

// NoteStarted remembers that the server started with the settings of the last WriteConfig, and those of ALTER SYSTEM.
func (s *Server) NoteStarted() error {
	s.mu.Lock()
	b, err := json.Marshal(s.given)
	s.mu.Unlock()
	if err != nil {
		return err
	}
	altered, err := os.ReadFile(s.Data.Path(autoConf))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return errors.Join(s.Data.SaveState(startedFile, b), s.Data.SaveState(startedAltered, altered))
}

// HoldBack has the next WriteConfig put the settings of the last good start in the place of those that changed since. False:
// none has, or the failure lies elsewhere, in the data for one.
func (s *Server) HoldBack(failure error) bool {
	start, ok := errors.AsType[*StartError](failure)
	if !ok || start.Problem == ProblemData {
		return false
	}
	held := s.holdBackAltered()
	var good map[string]string
	if b, err := os.ReadFile(s.Data.StatePath(startedFile)); err != nil || json.Unmarshal(b, &good) != nil {
		return held
	}
	atStart := s.restartSettings()
	s.mu.Lock()
	defer s.mu.Unlock()
	for name, value := range s.given {
		before, had := good[name]
		if before == value && had || !atStart[name] && !checkedAtStart(name) {
			continue
		}
		s.refused[name], held = refusal{value: value, why: fatalLines(start.Output), instead: before, held: true}, true
	}
	return held
}

// checkedAtStart says that a setting which a reload takes over can keep the server from starting all the same.
func checkedAtStart(name string) bool {
	return strings.HasPrefix(name, "ssl") || strings.HasPrefix(name, "log_") || strings.HasSuffix(name, "_wal_size")
}

// HoldNothingBack undoes HoldBack, after a start that failed all the same.
func (s *Server) HoldNothingBack() {
	s.giveBackAltered()
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.refused, func(_ string, r refusal) bool { return r.held })
}

// release gives all settings that are held back another chance once one of them has changed: it may have been the cause.
func (w *configWriter) release() {
	for name, r := range w.s.refused {
		if r.held && w.settings[name] != r.value {
			maps.DeleteFunc(w.s.refused, func(_ string, r refusal) bool { return r.held })
			return
		}
	}
}

// HeldBack says which settings the server does without, and why.
func (s *Server) HeldBack() []string {
	out := s.heldBackAltered()
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(s.refused)) {
		r := s.refused[name]
		if !r.held && s.wanted[name] != r.value || s.given[name] == r.value { // a standby needs it as large as its primary has it
			continue
		}
		refuses, instead, until := "refuses", cmp.Or(s.given[name], "its default"), "that is changed"
		if r.held { // the cause may have been a file, which is there by now
			refuses, until = "did not start with", "that is changed or the agent is started anew"
		}
		out = append(out, fmt.Sprintf("postgresql.parameters.%s: PostgreSQL %s %s, and has %s until %s: %s", name, refuses, r.value, instead, until, r.why))
	}
	return out
}

// ALTER SYSTEM writes its settings into a file that belongs to the operator. PostgreSQL takes them without a look at whether it could
// start with them, and a member whose server does not would be lost until somebody edits that file.
const (
	autoConf = "postgresql.auto.conf"
	// startedAltered is that file as the server last started with it, refusedAltered as it did not.
	startedAltered = "started.auto.conf"
	refusedAltered = "refused.auto.conf"
)

// heldAltered is what was taken back of it: the operator's file, what stands there instead, and which settings differ.
type heldAltered struct {
	refused, instead []byte
	changed          []string
}

// holdBackAltered takes back what ALTER SYSTEM has changed since the last good start, as far as it matters at a start. The whole file
// is kept in the state directory.
func (s *Server) holdBackAltered() bool {
	then, err := os.ReadFile(s.Data.StatePath(startedAltered))
	now, err2 := os.ReadFile(s.Data.Path(autoConf))
	if err != nil || err2 != nil {
		return false
	}
	atStart := s.restartSettings()
	next, changed := alteredAsBefore(string(now), string(then), func(name string) bool { return atStart[name] || checkedAtStart(name) })
	if len(changed) == 0 {
		return false
	}
	if err := s.Data.SaveState(refusedAltered, now); err != nil {
		return false
	}
	if err := s.Data.WriteFile(s.Data.Path(autoConf), []byte(next), s.Data.FileMode()); err != nil {
		s.log.Warn("settings of ALTER SYSTEM are not taken back", zap.Error(err))
		return false
	}
	s.altered.Store(&heldAltered{now, []byte(next), changed})
	return true
}

// standingAltered is what is held back; nil: nothing, or ALTER SYSTEM has changed the file since, which is the operator's again.
func (s *Server) standingAltered() *heldAltered {
	held := s.altered.Load()
	if held == nil {
		return nil
	}
	if now, err := os.ReadFile(s.Data.Path(autoConf)); err != nil || !bytes.Equal(now, held.instead) {
		s.altered.Store(nil)
		return nil
	}
	return held
}

// alteredAsBefore is the file as it is now, with the settings that matter as they were then, and those of them that were others.
func alteredAsBefore(now, then string, matters func(name string) bool) (next string, changed []string) {
	setting := func(line string) string {
		return strings.ToLower(conf.ParseLine(line).Name)
	}
	before := map[string]string{}
	for line := range strings.SplitSeq(then, "\n") {
		before[setting(line)] = line
	}
	var lines []string
	for line := range strings.SplitSeq(now, "\n") {
		name := setting(line)
		if name == "" || !matters(name) || before[name] == line {
			lines = append(lines, line)
			continue
		}
		changed = append(changed, line)
		if before[name] != "" {
			lines = append(lines, before[name])
		}
	}
	return strings.Join(lines, "\n"), changed
}

// giveBackAltered puts the operator's file in place again: it was not what kept the server from starting.
func (s *Server) giveBackAltered() {
	held := s.standingAltered()
	if held == nil {
		return
	}
	if err := s.Data.WriteFile(s.Data.Path(autoConf), held.refused, s.Data.FileMode()); err != nil {
		s.log.Warn("settings of ALTER SYSTEM are not given back", zap.String("kept", s.Data.StatePath(refusedAltered)), zap.Error(err))
	}
	s.altered.Store(nil)
}

// heldBackAltered says what was taken back.
func (s *Server) heldBackAltered() []string {
	held := s.standingAltered()
	if held == nil {
		return nil
	}
	return []string{fmt.Sprintf("PostgreSQL did not start with what ALTER SYSTEM has set, and goes on without: %s. "+
		"ALTER SYSTEM SET another value; the file as it was is %s", strings.Join(held.changed, ", "), s.Data.StatePath(refusedAltered))}
}

// InEnglish has the next WriteConfig make the server speak English, after a start that failed for a reason that was not understood and may
// have been told in another language: whether data is beyond use is read from these words. False: it was English. A start that
// came to something is followed by AsBefore.
func (s *Server) InEnglish(failure error) bool {
	start, ok := errors.AsType[*StartError](failure)
	if !ok || start.Problem != ProblemOther || strings.Contains(start.Output, "database system") {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.inEnglish = true
	return true
}

// AsBefore gives the server its own language back with the next WriteConfig.
func (s *Server) AsBefore() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.inEnglish = false
}

func (s *Server) speaksEnglish() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.inEnglish
}

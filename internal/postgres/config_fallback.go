package postgres

import (
	"bytes"
	"encoding/json"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/redact"
	"github.com/pgha/pgha/internal/postgres/conf"
)

// PostgreSQL validates some parameters only at startup: memory for shared_buffers, a certificate for ssl, a directory
// for its sockets. Such a mistake reaches all members and breaks each of them at its next restart. The agent therefore
// saves the parameters of the last successful start and falls back to the old value of the one at fault
// (HoldBack), until the new value is changed.

// startedFile holds the user's parameters from the last successful start.
const startedFile = "started.json"

// RecordStarted saves the parameters of the last WriteConfig and postgresql.auto.conf as the last known good
// configuration.
func (cf *ConfigFiles) RecordStarted() error {
	cf.mu.Lock()
	b, err := json.Marshal(cf.given)
	cf.mu.Unlock()
	if err != nil {
		return err
	}
	altered, err := os.ReadFile(cf.Data.Path(autoConf))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return errors.Join(cf.Data.SaveState(startedFile, b), cf.Data.SaveState(startedAutoConf, altered))
}

// checkedAtStart reports whether a parameter that PostgreSQL does not list as needing a restart can nevertheless prevent
// startup. That list lacks those of extensions, of which the default configuration loads one.
func checkedAtStart(name string) bool {
	return strings.HasPrefix(name, "ssl") || strings.HasPrefix(name, "log_") || strings.HasSuffix(name, "_wal_size") ||
		name == "pg_stat_statements.max"
}

// release retries all held-back parameters once any of them has changed, because that one may have been the cause.
func (w *configWriter) release() {
	for name, r := range w.config.refused {
		if r.held && w.settings[name] != r.value {
			maps.DeleteFunc(w.config.refused, func(_ string, r refusal) bool { return r.held })
			return
		}
	}
}

// HeldBack describes the parameters that are not applied, and why.
func (cf *ConfigFiles) HeldBack() []problem.Problem {
	out := cf.describeRevert()
	cf.mu.Lock()
	defer cf.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(cf.refused)) {
		r := cf.refused[name]
		// the value is in use anyway, because a standby must match its primary
		if !r.held && cf.wanted[name] != r.value || cf.given[name] == r.value {
			continue
		}
		verb, remedy := "rejects", "correct the value"
		if r.held { // the cause may have been a missing file that exists by now
			verb, remedy = "failed to start with", "correct the value, or fix the cause and restart the agent"
		}
		setting := "postgresql.parameters." + name
		instead, why := "the default", r.why
		if cf.given[name] != "" {
			instead = publicValue(name, cf.given[name])
		}
		if publicValue(name, r.value) != r.value {
			why = redact.Values(why, []string{r.value})
		}
		p := problem.New(problem.ParameterRejected, "%s: PostgreSQL %s %s and uses %s instead: %s",
			setting, verb, publicValue(name, r.value), instead, why).WithRemedy("%s", remedy)
		p.Setting = setting
		out = append(out, p)
	}
	return out
}

// ALTER SYSTEM writes to postgresql.auto.conf without checking that the server can start with the new values. A member
// that cannot would stay down until an operator edits the file.
const (
	autoConf = "postgresql.auto.conf"
	// startedAutoConf is a copy of that file from the last successful start, and refusedAutoConf from the failed one.
	startedAutoConf = "started.auto.conf"
	refusedAutoConf = "refused.auto.conf"
)

// revertedAutoConf records a revert of postgresql.auto.conf: its new content, and the lines that were replaced.
type revertedAutoConf struct {
	instead []byte
	changed []string
}

// activeRevert returns the current revert. It returns nil if there is none, or if the operator has changed the file
// since.
func (cf *ConfigFiles) activeRevert() *revertedAutoConf {
	held := cf.altered.Load()
	if held == nil {
		return nil
	}
	if now, err := os.ReadFile(cf.Data.Path(autoConf)); err != nil || !bytes.Equal(now, held.instead) {
		cf.altered.Store(nil)
		return nil
	}
	return held
}

// revertSettings returns the content now with the parameters selected by matters reset to their lines in then, and the
// lines that it replaced.
func revertSettings(now, then string, matters func(name string) bool) (next string, changed []string) {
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

// describeRevert describes the reverted ALTER SYSTEM settings.
func (cf *ConfigFiles) describeRevert() []problem.Problem {
	held := cf.activeRevert()
	if held == nil {
		return nil
	}
	var lines []string
	for _, line := range held.changed {
		if s := conf.ParseLine(line); publicValue(s.Name, s.Value) != s.Value {
			line = s.Name + " = " + publicValue(s.Name, s.Value)
		}
		lines = append(lines, line)
	}
	return []problem.Problem{problem.New(problem.ParameterRejected,
		"PostgreSQL failed to start with these ALTER SYSTEM settings, so they were reverted: %s",
		strings.Join(lines, ", ")).
		WithRemedy("run ALTER SYSTEM SET with a valid value; the original file is saved as %s",
			cf.Data.StatePath(refusedAutoConf))}
}

// ForceEnglish makes the next WriteConfig set lc_messages to C if a start failed with unrecognized, possibly localized,
// output. It returns false if the output was already in English. Call RestoreLanguage after the retry.
func (cf *ConfigFiles) ForceEnglish(failure error) bool {
	start, ok := errors.AsType[*StartError](failure)
	if !ok || start.Class != ClassOther || strings.Contains(start.Output, "database system") {
		return false
	}
	cf.mu.Lock()
	defer cf.mu.Unlock()
	cf.inEnglish = true
	return true
}

// RestoreLanguage makes the next WriteConfig use the configured lc_messages again.
func (cf *ConfigFiles) RestoreLanguage() {
	cf.mu.Lock()
	defer cf.mu.Unlock()
	cf.inEnglish = false
}

func (cf *ConfigFiles) englishForced() bool {
	cf.mu.Lock()
	defer cf.mu.Unlock()
	return cf.inEnglish
}

// holdBackSearchTimeout limits the search for the parameters at fault. After it, all changed ones are held back.
const holdBackSearchTimeout = 10 * time.Second

const preloadSetting = "shared_preload_libraries"

// HoldBack recovers from a start that failed with failure. It resets parameters to their values at the last successful
// start and calls retry, which must write the configuration and start the server. It resets one parameter at a time,
// and keeps the reset only if the error changes. If that does not help, it resets all changed parameters.
//
// It returns nil once retry succeeds. Otherwise it holds nothing back and returns failure, as it does immediately if no
// parameter has changed.
func (cf *ConfigFiles) HoldBack(failure error, retry func() error) error {
	last, ok := errors.AsType[*StartError](failure)
	if !ok {
		return failure
	}
	h := cf.newHoldBack()
	if len(h.changed) == 0 {
		return failure
	}
	held := map[string]refusal{}
	deadline := time.Now().Add(holdBackSearchTimeout)
	for suspects := h.suspects(last, held); len(suspects) > 0 && time.Now().Before(deadline); {
		next := maps.Clone(held)
		next[suspects[0]] = h.reset(suspects[0], last, held)
		err := h.try(next, retry)
		now, exited := errors.AsType[*StartError](err)
		switch {
		case err == nil:
			return nil
		case !exited:
			h.apply(nil)
			return failure
		case failureCause(now) == failureCause(last):
			suspects = suspects[1:]
		default: // another parameter is at fault too
			held, last = next, now
			suspects = h.suspects(last, held)
		}
	}
	if _, partial := h.changed[preloadSetting]; len(h.changed) > 1 || partial { // otherwise the loop has tried this
		for name, r := range h.changed {
			r.why = fatalLines(last.Output)
			if earlier, ok := held[name]; ok {
				r.why = earlier.why
			}
			held[name] = r
		}
		if h.try(held, retry) == nil {
			return nil
		}
	}
	h.apply(nil)
	return failure
}

// holdBack is the state of one call of HoldBack.
type holdBack struct {
	config *ConfigFiles
	// changed holds the parameters that have changed since the last successful start and can prevent one. The entry of
	// a parameter that only ALTER SYSTEM has changed is zero.
	changed map[string]refusal
	// altered is the operator's postgresql.auto.conf, started its content at the last successful start, and written its
	// content as last written here. They are nil if the file has no relevant change.
	altered, started, written []byte
}

func (cf *ConfigFiles) newHoldBack() *holdBack {
	h := &holdBack{config: cf, changed: map[string]refusal{}}
	atStart := cf.restartSettings()
	matters := func(name string) bool { return atStart[name] || checkedAtStart(name) }
	then, err := os.ReadFile(cf.Data.StatePath(startedAutoConf))
	if now, err2 := os.ReadFile(cf.Data.Path(autoConf)); err == nil && err2 == nil {
		_, lines := revertSettings(string(now), string(then), matters)
		for _, line := range lines {
			h.changed[strings.ToLower(conf.ParseLine(line).Name)] = refusal{}
			h.altered = now
			h.started = then
			h.written = now
		}
	}
	var good map[string]string
	if b, err := os.ReadFile(cf.Data.StatePath(startedFile)); err != nil || json.Unmarshal(b, &good) != nil {
		return h
	}
	cf.mu.Lock()
	defer cf.mu.Unlock()
	for name, value := range cf.given {
		if before, had := good[name]; (before != value || !had) && matters(name) {
			h.changed[name] = refusal{value: value, instead: before, held: true}
		}
	}
	return h
}

// suspects returns the changed parameters that are not completely reset yet. Those that the error mentions come first.
func (h *holdBack) suspects(failure *StartError, held map[string]refusal) []string {
	var likely, other []string
	for _, name := range slices.Sorted(maps.Keys(h.changed)) {
		if r, ok := held[name]; ok && r.instead == h.changed[name].instead {
			continue
		}
		if strings.Contains(failure.Output, name) || name == preloadSetting && missingLibrary(failure) != "" {
			likely = append(likely, name)
		} else {
			other = append(other, name)
		}
	}
	return append(likely, other...)
}

// reset returns the refusal that resets a parameter. For the list of libraries it removes only the one that failed to
// load, provided that the last successful start did not have it.
func (h *holdBack) reset(name string, failure *StartError, held map[string]refusal) refusal {
	r := h.changed[name]
	r.why = fatalLines(failure.Output)
	if name != preloadSetting {
		return r
	}
	list := r.value
	if earlier, ok := held[name]; ok {
		list, r.why = earlier.instead, earlier.why+"; "+r.why
	}
	missing := missingLibrary(failure)
	isMissing := func(library string) bool { return missing != "" && libraryName(library) == missing }
	libraries := strings.Split(list, ",")
	if slices.ContainsFunc(libraries, isMissing) && !slices.ContainsFunc(strings.Split(r.instead, ","), isMissing) {
		r.instead = strings.TrimSpace(strings.Join(slices.DeleteFunc(libraries, isMissing), ","))
	}
	return r
}

var libraryError = regexp.MustCompile(`(?:could not access file|could not load library|incompatible library) "([^"]+)"`)

// missingLibrary returns the name of the library that a start could not load, or "".
func missingLibrary(failure *StartError) string {
	m := libraryError.FindStringSubmatch(failure.Output)
	if m == nil {
		return ""
	}
	return libraryName(m[1])
}

func libraryName(file string) string {
	return strings.TrimSuffix(path.Base(strings.Trim(file, ` "`)), ".so")
}

var anyNumber = regexp.MustCompile(`\b[0-9]+\b`)

// failureCause returns the error of a failed start without its numbers, which depend on unrelated parameters.
func failureCause(failure *StartError) string {
	return anyNumber.ReplaceAllString(fatalLines(failure.Output), "")
}

func (h *holdBack) try(held map[string]refusal, retry func() error) error {
	h.config.log.Warn("PostgreSQL failed to start with the new settings; retrying with earlier values",
		zap.Strings("settings", slices.Sorted(maps.Keys(held))))
	h.apply(held)
	return retry()
}

// apply makes the next WriteConfig reset exactly the given parameters, and resets them in postgresql.auto.conf.
func (h *holdBack) apply(held map[string]refusal) {
	cf := h.config
	cf.mu.Lock()
	for name, r := range h.changed {
		if reset, ok := held[name]; ok && r.held {
			cf.refused[name] = reset
		} else if cf.refused[name].held && r.held {
			delete(cf.refused, name)
		}
	}
	cf.mu.Unlock()
	if err := h.applyAutoConf(held); err != nil {
		cf.log.Warn("could not update the ALTER SYSTEM settings that may prevent PostgreSQL from starting",
			zap.String("original", cf.Data.StatePath(refusedAutoConf)), zap.Error(err))
	}
}

// applyAutoConf saves the operator's file in the state directory before it changes it. It leaves the file alone once
// the operator has changed it again.
func (h *holdBack) applyAutoConf(held map[string]refusal) error {
	cf := h.config
	if h.altered == nil {
		return nil
	}
	if now, err := os.ReadFile(cf.Data.Path(autoConf)); err != nil || !bytes.Equal(now, h.written) {
		return err
	}
	next, lines := revertSettings(string(h.altered), string(h.started), func(name string) bool {
		_, ok := held[name]
		return ok
	})
	if next == string(h.written) {
		return nil
	}
	if err := cf.Data.SaveState(refusedAutoConf, h.altered); err != nil {
		return err
	}
	if err := cf.Data.WriteFile(cf.Data.Path(autoConf), []byte(next), cf.Data.FileMode()); err != nil {
		return err
	}
	h.written = []byte(next)
	cf.altered.Store(nil)
	if len(lines) > 0 {
		cf.altered.Store(&revertedAutoConf{h.written, lines})
	}
	return nil
}

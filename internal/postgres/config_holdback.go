package postgres

import (
	"bytes"
	"encoding/json"
	"errors"
	"maps"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/postgres/conf"
)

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

// missingLibrary returns the name of the library that a start could not load, or "".
func missingLibrary(failure *StartError) string {
	m := regexp.MustCompile(`(?:could not access file|could not load library|incompatible library) "([^"]+)"`).
		FindStringSubmatch(failure.Output)
	if m == nil {
		return ""
	}
	return libraryName(m[1])
}

func libraryName(file string) string {
	return strings.TrimSuffix(path.Base(strings.Trim(file, ` "`)), ".so")
}

// failureCause returns the error of a failed start without its numbers, which depend on unrelated parameters.
func failureCause(failure *StartError) string {
	return regexp.MustCompile(`\b[0-9]+\b`).ReplaceAllString(fatalLines(failure.Output), "")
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

package postgres

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/postgres/conf"
)

// PostgreSQL validates some parameters only at startup: memory for shared_buffers, a certificate for ssl, a directory
// for its sockets. Such a mistake reaches all members and breaks each of them at its next restart. The agent therefore
// saves the parameters of the last successful start and falls back to the old value of the one at fault
// (config_holdback.go), until the new value is changed.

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

// checkedAtStart reports whether a reloadable parameter can nevertheless prevent startup.
func checkedAtStart(name string) bool {
	return strings.HasPrefix(name, "ssl") || strings.HasPrefix(name, "log_") || strings.HasSuffix(name, "_wal_size")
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
		out = append(out, problem.New(problem.ParameterRejected,
			"postgresql.parameters.%s: PostgreSQL %s %s and uses %s instead: %s",
			name, verb, r.value, cmp.Or(cf.given[name], "the default"), r.why).WithRemedy("%s", remedy))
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
	return []problem.Problem{problem.New(problem.ParameterRejected,
		"PostgreSQL failed to start with these ALTER SYSTEM settings, so they were reverted: %s",
		strings.Join(held.changed, ", ")).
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

package postgres

import (
	"crypto/sha256"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/problem"
)

// Administrators are used to editing pg_hba.conf, but pgha writes it from the settings, and the other members never get
// the edit. The problems below give only line numbers, because a line can contain a password.

// writtenRules is what WriteConfig last put into pg_hba.conf or pg_ident.conf.
type writtenRules struct {
	rules []string
	// data identifies the data directory by its PG_VERSION. A clone, a restore or an upgrade brings other files.
	data fs.FileInfo
}

// writtenTo returns the rules that this process last wrote to a file of the present data directory, and whether there
// are any. The caller must hold cf.files.
func (cf *ConfigFiles) writtenTo(path string) (rules []string, known bool) {
	w, found := cf.written[path]
	data, err := os.Stat(cf.Data.Path("PG_VERSION"))
	return w.rules, found && err == nil && os.SameFile(data, w.data) && data.ModTime().Equal(w.data.ModTime())
}

// rulesOf returns the rules in text that come from the settings or from an administrator.
func rulesOf(text string) []string {
	return ruleLines(strings.ReplaceAll(text, withholdWALLine+"\n", ""))
}

// checksumLabel begins the comment by which the next agent can tell an edit from the rules of earlier settings.
const checksumLabel = "Checksum of the rules: "

// checksumComment returns that comment for the rules in text.
func checksumComment(text string) string {
	sum := sha256.Sum256([]byte(strings.Join(rulesOf(text), "\n")))
	return fmt.Sprintf("%s%x", checksumLabel, sum[:8])
}

// failsChecksum reports whether text has a checksum, and other rules than it was written with.
func failsChecksum(text string) bool {
	return strings.Contains(text, checksumLabel) && !strings.Contains(text, checksumComment(text))
}

// addedLines returns the numbers of the lines in text whose rule is not in known, such as "7, 9".
func addedLines(text string, known []string) string {
	var numbers []string
	for i, line := range strings.Split(text, "\n") {
		if rule := rulesOf(line + "\n"); len(rule) > 0 && !slices.Contains(known, rule[0]) {
			numbers = append(numbers, strconv.Itoa(i+1))
		}
	}
	const limit = 10
	if len(numbers) > limit {
		numbers = append(numbers[:limit], "…")
	}
	return strings.Join(numbers, ", ")
}

// settingOf returns the setting from which the file at path is written.
func settingOf(path string) string {
	return "postgresql." + strings.TrimSuffix(filepath.Base(path), ".conf")
}

// EditedRules returns a problem for pg_hba.conf and for pg_ident.conf if its rules differ from those that WriteConfig
// has written.
func (cf *ConfigFiles) EditedRules() (problems []problem.Problem) {
	cf.files.Lock()
	defer cf.files.Unlock()
	for _, path := range []string{cf.hbaFile(), filepath.Join(cf.opt.ConfigDir, "pg_ident.conf")} {
		written, known := cf.writtenTo(path)
		text, err := os.ReadFile(path)
		if !known || err != nil || slices.Equal(rulesOf(string(text)), written) {
			continue
		}
		edit := "rules were removed, repeated or reordered"
		if numbers := addedLines(string(text), written); numbers != "" {
			edit = "the settings lack line " + numbers
		}
		p := problem.New(problem.RulesEdited, "%s was edited: %s", path, edit).
			WithEffect("the other members lack the edit, and the next reload, restart or switchover discards it").
			WithRemedy("to keep the edit, make it in %s; run: pghactl edit-config", settingOf(path))
		p.Setting = settingOf(path)
		problems = append(problems, p)
	}
	return problems
}

// putRules replaces pg_hba.conf or pg_ident.conf. If that discards lines which it has not written, it first saves the
// file in the state directory.
func (w *configWriter) putRules(path, text string) error {
	cf := w.config
	written, known := cf.writtenTo(path)
	old, _ := os.ReadFile(path) // a missing file has no edit
	// After a start of the agent, such lines may also come from earlier settings.
	_, rewritten := cf.written[path]
	edited := known || !rewritten && failsChecksum(string(old))
	generated := strings.HasPrefix(string(old), "# "+generatedHeader[0])
	numbers := addedLines(string(old), slices.Concat(written, rulesOf(text)))
	if numbers != "" && (edited || generated) {
		kept := filepath.Join(cf.opt.StateDir, filepath.Base(path)+".replaced")
		outcome := "the former file is " + kept
		if err := cf.Data.WriteFile(kept, old, 0o600); err != nil { // it must not prevent a promotion
			outcome = fmt.Sprintf("could not save the former file: %v", err)
		}
		if edited {
			w.changed.Discarded = append(w.changed.Discarded, problem.New(problem.RulesDiscarded,
				"an edit of %s was discarded (line %s); %s", path, numbers, outcome).
				WithRemedy("if you need these lines, add them to %s; run: pghactl edit-config", settingOf(path)))
		} else {
			cf.log.Info("replaced rules that are not in the settings", zap.String("path", path),
				zap.String("lines", numbers), zap.String("outcome", outcome))
		}
	}
	if err := w.put(path, text, cf.Data.FileMode()); err != nil {
		return err
	}
	data, err := os.Stat(cf.Data.Path("PG_VERSION"))
	if err != nil {
		return err
	}
	if cf.written == nil {
		cf.written = map[string]writtenRules{}
	}
	cf.written[path] = writtenRules{rulesOf(text), data}
	return nil
}

package postgres

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/postgres/conf"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/hba"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// One invalid line in pg_hba.conf makes a reload keep the old rules and a start fail, on every member. The server
// therefore judges each file before it is put in place.

// RuleChecker returns the checker for this server's version. It needs the server's data.
func (in *instance) RuleChecker() hba.Checker {
	return hba.Checker{Runner: in.runner, Program: in.bin("postgres"), Data: in.Data, ConfigDir: in.opt.ConfigDir}
}

// ScratchRuleChecker is like RuleChecker, but creates an empty cluster in dir, and writes its temporary files there.
func (in *instance) ScratchRuleChecker(ctx context.Context, dir string) (hba.Checker, error) {
	c := in.RuleChecker()
	c.Data = datadir.New(filepath.Join(dir, "data"), dir, in.runner.Credential, in.log)
	_, err := in.runner.Run(ctx, proc.Cmd{Name: "initdb", Path: in.bin("initdb"), Args: []string{
		"--pgdata=" + c.Data.Path(), "--no-sync", "--locale=C", "--wal-segsize=1", "--auth=reject",
	}})
	return c, err
}

// RuleFile returns lines as they would be judged with the user's parameters and the server's files.
func (in *instance) RuleFile(ident bool, lines []string, parameters map[string]string) hba.File {
	const validators = "oauth_validator_libraries"
	f := hba.File{Ident: ident, Lines: lines}
	if slices.ContainsFunc(lines, func(line string) bool { return strings.Contains(line, "oauth") }) {
		values := conf.Values{}
		values.AddFile(in.opt.ConfigDir, in.mainFile())
		if value, given := lowerKeys(parameters)[validators]; given {
			values[validators] = value
		}
		values.AddFile(in.opt.DataDir, autoConf)
		f.Validators = values[validators]
	}
	return f
}

// RuleFileInPlace returns the pg_hba.conf or pg_ident.conf that the next start would load.
func (in *instance) RuleFileInPlace(ident bool) (path string, f hba.File, err error) {
	values := conf.Values{}
	values.AddFile(in.opt.ConfigDir, in.mainFile())
	values.AddFile(in.opt.DataDir, autoConf)
	path = values[pick(ident, "ident_file", "hba_file")]
	if path == "" {
		path = pick(ident, "pg_ident.conf", "pg_hba.conf")
	}
	if !filepath.IsAbs(path) {
		path = filepath.Join(in.opt.ConfigDir, path)
	}
	text, err := os.ReadFile(path)
	return path, in.RuleFile(ident, strings.Split(string(text), "\n"), nil), err
}

// ruleVerdicts caches the server's judgements, so that a role change starts no program.
type ruleVerdicts struct {
	mu sync.Mutex
	// options are those under which the verdicts were reached. Each reload of the agent replaces them, and so repeats the
	// judgement of lines that depend on other files.
	options *Options
	byFile  map[string]ruleVerdict
}

type ruleVerdict struct {
	file      hba.File
	rejection *hba.Rejection
	at        time.Time
}

// RetryRejectedRules repeats each rejection that is older than age and may have had a passing cause, such as a volume
// that was not mounted yet. It reports whether the server accepts one of those files now.
func (cf *ConfigFiles) RetryRejectedRules(ctx context.Context, age time.Duration) (accepted bool) {
	v := &cf.verdicts
	v.mu.Lock()
	verdicts := slices.Collect(maps.Values(v.byFile))
	v.mu.Unlock()
	for _, last := range verdicts {
		if last.rejection != nil && last.file.DependsOnHost() && time.Since(last.at) >= age {
			accepted = cf.judgeRules(ctx, last.file, true) == nil && ctx.Err() == nil || accepted
		}
	}
	return accepted
}

// JudgeRules returns the server's objection to f, or nil. If the server cannot be run, f counts as accepted, because a
// rule that excludes a client must not wait for that.
func (cf *ConfigFiles) JudgeRules(ctx context.Context, f hba.File) *hba.Rejection {
	// A start would fail if a file that the lines name has changed since.
	return cf.judgeRules(ctx, f, f.DependsOnHost() && cf.Data.RequireStopped() == nil)
}

func (cf *ConfigFiles) judgeRules(ctx context.Context, f hba.File, again bool) *hba.Rejection {
	v, key, options := &cf.verdicts, fmt.Sprintf("%#v", f), cf.now.Load()
	const limit = 32 // more than the files of all roles
	v.mu.Lock()
	if v.options != options || len(v.byFile) > limit {
		v.options, v.byFile = options, map[string]ruleVerdict{}
	}
	byFile := v.byFile
	last, known := byFile[key]
	v.mu.Unlock()
	if known && !again {
		return last.rejection
	}
	err := cf.RuleChecker().Check(ctx, f)
	rejection, rejected := errors.AsType[*hba.Rejection](err)
	if ctx.Err() != nil {
		return rejection
	}
	if err != nil && !rejected {
		cf.log.Warn("could not have PostgreSQL check pg_hba.conf or pg_ident.conf; using the lines unchecked",
			zap.Error(err))
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	byFile[key] = ruleVerdict{file: f, rejection: rejection, at: time.Now()}
	return rejection
}

// partialRulesComment ends a file that has only the lines before a rejected one.
const partialRulesComment = "# PostgreSQL has rejected the next line of the settings."

// acceptedRules returns the lines to write to path in place of f, or nil if the file must stay as it is. If the server
// rejects f, it records a problem.
func (w *configWriter) acceptedRules(path string, f hba.File) []string {
	ctx, cf := context.Background(), w.config
	rejection := cf.JudgeRules(ctx, f)
	if rejection == nil {
		return f.Lines
	}
	var instead []string
	effect := "this member keeps its previous " + filepath.Base(path) + ", so no line of the change is in effect"
	if prefix := f.Prefix(rejection.Accepted); !w.canKeepRules(ctx, path, f, prefix) {
		instead = append(slices.Clone(prefix), partialRulesComment)
		effect = "only the lines before that one apply on this member"
	}
	setting := settingOf(path)
	p := problem.New(problem.RulesRejected, "%s: %v", setting, rejection).WithEffect("%s", effect).
		WithRemedy("correct the line with pghactl edit-config or in the member's file, or provide the file that it names")
	p.Setting = setting
	w.changed.Rejected = append(w.changed.Rejected, p)
	return instead
}

// canKeepRules reports whether the file at path is better than prefix, the accepted part of the rejected file f.
func (w *configWriter) canKeepRules(ctx context.Context, path string, f hba.File, prefix []string) bool {
	cf := w.config
	text, err := os.ReadFile(path)
	if mark, _ := cf.Data.Unfinished(); err != nil || mark != nil && mark.Operation == datadir.OpInit {
		return false // the file of initdb may trust all local users
	}
	if slices.Equal(rulesOf(string(text)), rulesOf(strings.Join(prefix, "\n"))) {
		return false // it already is that part
	}
	if cf.Data.RequireStopped() != nil {
		return true // even if the file is invalid, the server still has the last rules that it could load
	}
	f.Lines = strings.Split(string(text), "\n")
	return cf.JudgeRules(ctx, f) == nil
}

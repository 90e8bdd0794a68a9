// Package hba lets PostgreSQL judge the lines of pg_hba.conf and pg_ident.conf, without affecting any server.
//
// The view pg_hba_file_rules needs a running server, and shows only the file that is already in place. A check therefore
// runs a postmaster in a directory without data. It loads both files as in any start, and then exits for lack of WAL.
package hba

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sort"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// checkTimeout limits one check. A run takes milliseconds, unless the server has to resolve the name of a RADIUS server.
const checkTimeout = 10 * time.Second

// RejectAll is a rule that admits no connection. PostgreSQL requires at least one rule.
const RejectAll = "host all all all reject"

// File is the content of pg_hba.conf or pg_ident.conf.
type File struct {
	Ident bool
	Lines []string
	// Validators is the parameter oauth_validator_libraries, on which the validity of a rule for OAuth depends.
	Validators string
}

// Checker judges files for one version of PostgreSQL.
type Checker struct {
	Runner  proc.Runner
	Program string // the path of postgres
	// Data is any cluster of that version. Its control file is read, and its state directory holds temporary files.
	Data *datadir.Dir
	// ConfigDir is the directory to which the file names in the lines are relative.
	ConfigDir string
}

// Check returns a *Rejection if the server would not load f, and another error if the check itself has failed.
func (c Checker) Check(ctx context.Context, f File) error {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	dir := c.Data.StatePath("rule-check-" + rand.Text())
	defer func() { _ = os.RemoveAll(dir) }()
	if err := c.Data.Skeleton(dir); err != nil {
		return err
	}
	reason, err := c.load(ctx, dir, f)
	if err != nil || reason == "" {
		return err
	}
	// Not every message has a line number, and that of an included file would not do.
	accepted := sort.Search(len(f.Lines), func(i int) bool {
		part := f
		part.Lines = f.Prefix(i + 1)
		why, failure := c.load(ctx, dir, part)
		reason, err = cmp.Or(why, reason), cmp.Or(err, failure)
		return why != "" || err != nil
	})
	if err != nil {
		return err
	}
	return newRejection(f, accepted, reason)
}

// CheckPart is like Check for lines that may become a part of a file, and so need not contain a rule.
func (c Checker) CheckPart(ctx context.Context, f File) error {
	f.Lines = f.Prefix(len(f.Lines))
	return c.Check(ctx, f)
}

// Prefix returns a file with only the first n lines. It admits no connection that f would refuse, because the first
// matching rule of pg_hba.conf decides, and each line of pg_ident.conf only adds a mapping.
func (f File) Prefix(n int) []string {
	if f.Ident {
		return f.Lines[:n]
	}
	return slices.Concat(f.Lines[:n], []string{RejectAll})
}

// DependsOnHost reports whether the same lines can be judged differently later, because they name other files, or a
// RADIUS server whose name is resolved when they are loaded.
func (f File) DependsOnHost() bool { return f.mentions("@", "include", "radius") }

// mentions reports whether one of the words occurs outside the comment lines.
func (f File) mentions(words ...string) bool {
	return slices.ContainsFunc(f.Lines, func(line string) bool {
		isComment := strings.HasPrefix(strings.TrimSpace(line), "#")
		return !isComment && slices.ContainsFunc(words, func(word string) bool { return strings.Contains(line, word) })
	})
}

// load runs the postmaster in dir, and returns its reason for rejecting f, or "".
func (c Checker) load(ctx context.Context, dir string, f File) (reason string, err error) {
	text := strings.Join(f.Lines, "\n") + "\n"
	path, other := filepath.Join(dir, "rules"), filepath.Join(dir, "other")
	if f.mentions("@", "include") {
		// The server looks for other files beside this one. Backups and pg_rewind skip names with this prefix.
		path = filepath.Join(c.ConfigDir, "pgsql_tmp."+filepath.Base(dir))
		defer func() { _ = os.Remove(path) }()
	}
	hbaFile, identFile, otherText := path, other, ""
	if f.Ident {
		hbaFile, identFile, otherText = other, path, RejectAll+"\n"
	}
	if err := errors.Join(fsutil.Replace(path, []byte(text), c.Data.Chown),
		fsutil.Replace(other, []byte(otherText), c.Data.Chown)); err != nil {
		return "", err
	}
	args := []string{
		"-D", dir, "--config-file=" + os.DevNull, "--hba_file=" + hbaFile, "--ident_file=" + identFile,
		"--listen_addresses=", "--unix_socket_directories=@" + filepath.Base(dir), // an abstract socket has a short name
		"--min_wal_size=2GB", "--max_wal_size=2GB", // twice the largest segment
		"--shared_buffers=1MB", "--max_connections=10", "--huge_pages=off",
		"--log_line_prefix=" + logPrefix, "--log_error_verbosity=terse", "--lc_messages=C",
	}
	if f.Validators != "" {
		args = append(args, "--oauth_validator_libraries="+f.Validators)
	}
	var log startLog
	_, err = c.Runner.Run(ctx, proc.Cmd{Name: "postgres", Path: c.Program, Args: args, OnLine: log.add})
	_, exited := errors.AsType[*proc.ExitError](err)
	switch {
	case !exited:
		return "", cmp.Or(err, errors.New("postgres exited without loading the file"))
	case log.loaded && !f.Ident: // a start fails only for pg_hba.conf
		return "", nil
	case len(log.errors) > 0:
		return log.errors[0].text, nil
	case log.loaded:
		return "", nil
	}
	return "", fmt.Errorf("postgres exited before it loaded the file: %s", cmp.Or(log.fatal, err.Error()))
}

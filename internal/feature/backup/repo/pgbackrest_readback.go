package repo

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/postgres/proc"
)

// pgBackRest writes the names of databases into a backup's manifest without escaping them. After a line break in one,
// the backup succeeds and is listed, but cannot be restored.

// unreadableKey is the annotation of a backup whose manifest is invalid. Catalog omits such a backup.
const unreadableKey = "pgha-unreadable"

// checkDatabaseNames returns an error that names a database that would make a backup unreadable.
func (p *pgBackRest) checkDatabaseNames(ctx context.Context) error {
	var name string
	err := p.queryValue(ctx, &name, `SELECT coalesce(min(datname::text), '') FROM pg_catalog.pg_database
		WHERE strpos(datname, chr(10)) > 0`)
	if err != nil {
		return fmt.Errorf("could not list the databases: %w", err)
	}
	if name == "" {
		return nil
	}
	quoted := strings.NewReplacer(`\`, `\\`, `"`, `""`, "\n", `\000A`, "\r", `\000D`).Replace(name)
	return fmt.Errorf(`pgbackrest could not restore a backup, because a database has a line break in its name; `+
		`run ALTER DATABASE U&"%s" RENAME TO new_name`, quoted)
}

// ReadBack loads the manifest, without which no file of the backup can be restored.
func (p *pgBackRest) ReadBack(ctx context.Context, b Backup) error {
	// Only the text output of older versions supports --set. The exit status is zero after a failure.
	out, err := p.output(ctx, "info", p.repoOption(b.Repo), "--set="+b.Name)
	if err != nil {
		return err
	}
	failure := regexp.MustCompile(`(?m)^\s+\[(\w+Error)\] .*(?:\n.+)?`).FindSubmatch(out)
	if failure == nil {
		if bytes.Contains(out, []byte(" backup: "+b.Name+"\n")) {
			return nil
		}
		return p.newError("info", 0, string(out), nil)
	}
	err = p.newError("info", 0, withoutHeaders(string(failure[0])), nil)
	if kind := string(failure[1]); kind != "FormatError" && kind != "JsonFormatError" && kind != "ChecksumError" {
		return err // the repository may only be unavailable
	}
	mark := []string{"annotate", p.repoOption(b.Repo), "--set=" + b.Name, "--annotation=" + unreadableKey + "=yes"}
	if markErr := p.run(ctx, proc.Cmd{Args: mark}); markErr != nil {
		return fmt.Errorf("%w; it is still listed: %w", err, markErr)
	}
	_ = p.removeUnreadable(ctx, b.Repo) // pgBackRest keeps the only full backup; Expire tries again
	return err
}

// removeUnreadable deletes the backups that ReadBack has marked, which pgBackRest's retention would count.
func (p *pgBackRest) removeUnreadable(ctx context.Context, repo string) error {
	var stanzas []stanzaInfo
	if err := p.decode(ctx, &stanzas, "info", p.repoOption(repo)); err != nil || len(stanzas) == 0 {
		return err
	}
	for _, b := range slices.Backward(stanzas[0].Backup) { // removing a backup removes those that build on it
		if b.Annotation[unreadableKey] == "" {
			continue
		}
		// Otherwise the command would also expire WAL, and count another unreadable backup in doing so.
		keepWAL := "--" + cmp.Or(repo, p.Repos()[0]) + "-retention-archive=9999999"
		expire := proc.Cmd{Args: []string{"expire", p.repoOption(repo), "--set=" + b.Label, keepWAL}, Limited: true}
		if err := p.run(ctx, expire); err != nil {
			return err
		}
	}
	return nil
}

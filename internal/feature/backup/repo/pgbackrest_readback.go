package repo

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// pgBackRest writes the names of databases into a backup's manifest without escaping them. After a line break in one,
// the backup succeeds and is listed, but cannot be restored.

// unreadableKey is the annotation of a backup that failed because its manifest was invalid. Catalog omits it.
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
	return fmt.Errorf(`the name of a database contains a line break, which pgBackRest does not support; `+
		`run ALTER DATABASE U&"%s" RENAME TO new_name`, quoted)
}

// ReadBack loads the manifest, without which no file of the backup can be restored.
func (p *pgBackRest) ReadBack(ctx context.Context, b Backup) error {
	invalid, err := p.readManifest(ctx, b.Repo, b.Name)
	if !invalid {
		return err
	}
	if markErr := p.markUnreadable(ctx, b.Repo, b.Name, "yes"); markErr != nil {
		return fmt.Errorf("%w; it is still listed: %w", err, markErr)
	}
	_ = p.removeUnreadable(ctx, b.Repo) // pgBackRest keeps the only full backup; Expire tries again
	return err
}

// readManifest returns an error unless pgBackRest can load a backup's manifest. invalid is set if the cause is the
// content that it received, and not an unavailable repository.
func (p *pgBackRest) readManifest(ctx context.Context, repo, label string) (invalid bool, _ error) {
	// Only the text output of older versions supports --set. The exit status is zero after a failure.
	out, err := p.output(ctx, "info", p.repoOption(repo), "--set="+label)
	if err != nil {
		return false, err
	}
	failure := regexp.MustCompile(`(?m)^\s+\[(\w+Error)\] .*(?:\n.+)?`).FindSubmatch(out)
	if failure == nil {
		if bytes.Contains(out, []byte(" backup: "+label+"\n")) {
			return false, nil
		}
		return false, p.newError("info", 0, string(out), nil)
	}
	invalid = slices.Contains([]string{"FormatError", "JsonFormatError", "ChecksumError"}, string(failure[1]))
	return invalid, p.newError("info", 0, withoutHeaders(string(failure[0])), nil)
}

// markUnreadable sets the annotation unreadableKey. An empty value removes it.
func (p *pgBackRest) markUnreadable(ctx context.Context, repo, label, value string) error {
	return p.run(ctx, proc.Cmd{Args: []string{
		"annotate", p.repoOption(repo), "--set=" + label, "--annotation=" + unreadableKey + "=" + value,
	}})
}

// removeUnreadable deletes the backups that ReadBack has marked, if they are still invalid. It returns an error if any
// other full backup is unreadable, which pgBackRest's retention would count. Such a backup is never deleted, because
// the storage may have returned wrong data only temporarily, and later backups may need its files.
func (p *pgBackRest) removeUnreadable(ctx context.Context, repo string) error {
	var stanzas []stanzaInfo
	if err := p.decode(ctx, &stanzas, "info", p.repoOption(repo)); err != nil || len(stanzas) == 0 {
		return err
	}
	var errs []error
	for _, b := range slices.Backward(stanzas[0].Backup) { // removing a backup removes those that build on it
		marked := b.Annotation[unreadableKey] != ""
		if !marked && b.Type != "full" {
			continue
		}
		// Without the last option, the command would also expire WAL, and count another unreadable backup in doing so.
		expire := []string{
			"expire", p.repoOption(repo), "--set=" + b.Label,
			"--" + cmp.Or(repo, p.Repos()[0]) + "-retention-archive=9999999",
		}
		invalid, err := p.readManifest(ctx, repo, b.Label)
		switch {
		case marked && invalid:
			err = p.run(ctx, proc.Cmd{Args: expire, Limited: true})
		case marked && err == nil:
			err = p.markUnreadable(ctx, repo, b.Label, "")
		case err != nil:
			err = errhint.With(fmt.Errorf("could not read backup %s: %w", b.Label, err),
				"if that persists, delete it and the backups that build on it: pgbackrest --config-path=%s --stanza=%s %s",
				p.local.Dir, p.stanza(), strings.Join(expire, " "))
		}
		errs = append(errs, err)
	}
	return cmp.Or(errs...)
}

package repo

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/lazy"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/postgres/proc"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// stanzaInfo is an element of the output of pgbackrest info.
type stanzaInfo struct {
	Name string
	DB   []struct {
		ID       int
		SystemID uint64 `json:"system-id"`
		Version  string
	}
	Archive []struct {
		ID  string
		Max string // the newest segment
	}
	Backup []struct {
		Label, Type string
		Error       bool
		Annotation  map[string]string
		Archive     struct{ Start string }
		Database    struct{ ID int }
		LSN         struct{ Start, Stop string }
		Timestamp   struct{ Start, Stop int64 }
		Info        struct {
			Size       int64
			Repository struct{ Delta int64 }
		}
	}
	Repo []struct {
		Status struct {
			Code    int
			Message string
		}
	}
}

// statusOther is the status of a repository that pgbackrest info could not read. The exit status is zero nevertheless.
const statusOther = 99

// ExternalCatalog returns a function that lists the first repository of a pgBackRest that pgha has not configured. run
// calls that pgBackRest with its stanza and the given arguments, and returns the standard output.
func ExternalCatalog(
	run func(ctx context.Context, args []string) ([]byte, error),
) func(context.Context) (Catalog, error) {
	p := &pgBackRest{external: run}
	p.name, p.settings.PgBackRest = "pgbackrest", &config.PgBackRest{Repos: []config.PgBackRestRepo{{Name: "repo1"}}}
	return func(ctx context.Context) (Catalog, error) { return p.Catalog(ctx, "") }
}

// listStallTimeout ends a listing that has read and written nothing for this long. A fixed limit would not do, because
// pgBackRest lists the archive with one request for each 4 GiB of WAL.
const listStallTimeout = 5 * time.Minute

func (p *pgBackRest) output(ctx context.Context, args ...string) ([]byte, error) {
	if p.external != nil {
		return p.external(ctx, args)
	}
	var out bytes.Buffer
	err := p.run(ctx, proc.Cmd{Args: args, Stdout: &out, IdleTimeout: listStallTimeout})
	return out.Bytes(), err
}

func (p *pgBackRest) decode(ctx context.Context, into any, args ...string) error {
	out, err := p.output(ctx, append(args, "--output=json")...)
	if err != nil {
		return err
	}
	// The error about an encrypted file quotes its content, without escaping control characters.
	for i, c := range out {
		out[i] = max(c, ' ')
	}
	if err := json.Unmarshal(out, into); err != nil {
		return fmt.Errorf("could not decode the output of pgbackrest %s: %w", args[0], err)
	}
	return nil
}

// Stanzas returns the names of the stanzas in the first repository of settings. It ignores l.Scope.
func Stanzas(ctx context.Context, settings config.PgBackRest, l Local) (names []string, _ error) {
	settings.Stanza, l.Scope = "", ""
	p := &pgBackRest{program: program{"pgbackrest", config.Backup{PgBackRest: &settings}, l}}
	var stanzas []stanzaInfo
	err := p.decode(ctx, &stanzas, "info", p.repoOption(""))
	for _, s := range stanzas {
		if s.Name == "[invalid]" && len(s.Repo) > 0 { // stands for a repository that could not be read
			return nil, p.newError("info", 0, withoutHeaders(s.Repo[0].Status.Message), nil)
		}
		names = append(names, s.Name)
	}
	return names, err
}

// noteKey is the annotation that holds Backup.Note.
const noteKey = "pgha-settings"

// SetNote passes the note in the environment, because other users can read the arguments.
func (p *pgBackRest) SetNote(ctx context.Context, b backupapi.Backup, note string) error {
	return p.run(ctx, proc.Cmd{
		Args: []string{"annotate", p.repoOption(b.Repo), "--set=" + b.Name},
		Env:  []string{"PGBACKREST_ANNOTATION=" + noteKey + "=" + note},
	})
}

func (p *pgBackRest) SetOwner(ctx context.Context, b backupapi.Backup, o Owner) error {
	args := []string{"annotate", p.repoOption(b.Repo), "--set=" + b.Name}
	return p.run(ctx, proc.Cmd{Args: append(args, annotationOptions(o.Annotations())...)})
}

func annotationOptions(annotations map[string]string) (options []string) {
	for _, key := range slices.Sorted(maps.Keys(annotations)) {
		options = append(options, "--annotation="+key+"="+annotations[key])
	}
	return options
}

// info describes the stanza in a repository. The result is empty if there is none.
func (p *pgBackRest) info(ctx context.Context, repo string) (stanzaInfo, error) {
	var stanzas []stanzaInfo
	if err := p.decode(ctx, &stanzas, "info", p.repoOption(repo)); err != nil || len(stanzas) == 0 {
		return stanzaInfo{}, err
	}
	for _, r := range stanzas[0].Repo {
		if r.Status.Code == statusOther {
			return stanzaInfo{}, p.newError("info", 0, withoutHeaders(r.Status.Message), nil)
		}
	}
	return stanzas[0], nil
}

// listBackups returns a catalog without WAL, the directory of the WAL, and the name of the newest segment there. dir is
// empty if the stanza does not exist.
func (p *pgBackRest) listBackups(ctx context.Context, repo string) (c Catalog, dir, newest string, _ error) {
	c = Catalog{Repo: cmp.Or(repo, p.Repos()[0]), Histories: map[pgstate.Timeline]History{}}
	stanza, err := p.info(ctx, repo)
	if err != nil {
		return c, "", "", err
	}
	archiveID, err := c.addInfo(stanza)
	if err != nil || archiveID == "" {
		return c, "", "", err
	}
	for _, a := range stanza.Archive {
		if a.ID == archiveID {
			newest = a.Max
		}
	}
	return c, path.Join("archive", stanza.Name, archiveID), newest, nil
}

func (p *pgBackRest) Backups(ctx context.Context, repo string) (Catalog, error) {
	c, _, newest, err := p.listBackups(ctx, repo)
	c.addSegment(newest, time.Time{})
	c.sort()
	return c, err
}

// Catalog lists the backups before the WAL, so that the WAL of every listed backup is included.
func (p *pgBackRest) Catalog(ctx context.Context, repo string) (Catalog, error) {
	start := time.Now()
	c, dir, newest, err := p.listBackups(ctx, repo)
	if dir == "" {
		return c, err
	}
	if err = p.listWAL(ctx, &c, dir); err == nil && newest != "" && len(c.Segments) == 0 {
		err = fmt.Errorf("pgbackrest info reports segment %s, but no file in %s has the expected name", newest, dir)
	}
	if err != nil {
		c.addSegment(newest, time.Time{}) // shows the newest timeline
		err = fmt.Errorf("%w: %w", ErrUnlistedWAL, err)
	}
	c.sort()
	c.addArchiveStatus(p.local.DataDir, start)
	return c, err
}

// listWAL adds the segments and the history files in a directory of the repository to c.
func (p *pgBackRest) listWAL(ctx context.Context, c *Catalog, dir string) error {
	repo := p.repoOption(c.Repo)
	var files map[string]struct{ Time int64 }
	if err := p.decode(ctx, &files, "repo-ls", repo, "--recurse", dir); err != nil {
		return err
	}
	for name, file := range files {
		archived := time.Unix(file.Time, 0).UTC()
		// A segment is named NAME-CHECKSUM.EXTENSION. Unfinished uploads end in .tmp.
		if segment, _, ok := strings.Cut(path.Base(name), "-"); ok && !strings.HasSuffix(name, ".tmp") {
			c.addSegment(segment, archived)
		}
		number, isHistory := strings.CutSuffix(name, ".history")
		if tl, err := strconv.ParseUint(number, 16, 32); isHistory && err == nil {
			read := func() ([]byte, error) { return p.output(ctx, "repo-get", repo, path.Join(dir, name)) }
			if err := p.histories.add(c, historyKey{c.Repo, pgstate.Timeline(tl), file.Time}, read); err != nil {
				return err
			}
		}
	}
	return nil
}

// addInfo adds the backups and the identity of the current database system. It returns the name of that system's WAL
// directory, or "" if the stanza does not exist.
func (c *Catalog) addInfo(info stanzaInfo) (archiveID string, err error) {
	systems, current := map[int]backupapi.Backup{}, 0
	for _, db := range info.DB {
		major, _ := strconv.Atoi(db.Version) // zero for 9.6 and older, which never match
		systems[db.ID] = backupapi.Backup{SystemID: db.SystemID, Major: major}
		if db.ID > current {
			current = db.ID
			c.SystemID = db.SystemID
			c.Major = major
			archiveID = fmt.Sprintf("%s-%d", db.Version, db.ID)
		}
	}
	c.SegmentSize = defaultSegmentSize
	for _, listed := range info.Backup {
		if err := CheckFormat(listed.Label, listed.Annotation); err != nil {
			return "", err
		}
		if listed.LSN.Start == "" { // an offline backup, or one of an old pgBackRest
			continue
		}
		if listed.Annotation[unreadableKey] != "" {
			continue
		}
		b := systems[listed.Database.ID]
		b.Name = listed.Label
		b.Repo = c.Repo
		b.Note = listed.Annotation[noteKey]
		delete(listed.Annotation, noteKey)
		b.Annotations = listed.Annotation
		b.PageErrors = listed.Error
		b.Type = map[string]backupapi.Type{
			"full": backupapi.Full, "diff": backupapi.Differential, "incr": backupapi.Incremental,
		}[listed.Type]
		b.Start, b.Stop = time.Unix(listed.Timestamp.Start, 0).UTC(), time.Unix(listed.Timestamp.Stop, 0).UTC()
		b.Size, b.StoredSize = listed.Info.Size, listed.Info.Repository.Delta
		b.Timeline, _, _ = wal.ParseFileName(listed.Archive.Start, defaultSegmentSize)
		var errStart, errStop error
		b.StartLSN, errStart = pgstate.ParseLSN(listed.LSN.Start)
		b.StopLSN, errStop = pgstate.ParseLSN(listed.LSN.Stop)
		if err := errors.Join(errStart, errStop); err != nil {
			return "", fmt.Errorf("could not decode backup %s: %w", b.Name, err)
		}
		if listed.Database.ID == current {
			c.SegmentSize = segmentSizeFor(listed.Archive.Start, b.StartLSN)
		}
		c.Backups = append(c.Backups, b)
	}
	return archiveID, nil
}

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
func (p *pgBackRest) ReadBack(ctx context.Context, b backupapi.Backup) error {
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

var manifestError = lazy.Regexp(`(?m)^\s+\[(\w+Error)\] .*(?:\n.+)?`)

// readManifest returns an error unless pgBackRest can load a backup's manifest. invalid is set if the cause is the
// content that it received, and not an unavailable repository.
func (p *pgBackRest) readManifest(ctx context.Context, repo, label string) (invalid bool, _ error) {
	// Only the text output of older versions supports --set. The exit status is zero after a failure.
	out, err := p.output(ctx, "info", p.repoOption(repo), "--set="+label)
	if err != nil {
		return false, err
	}
	failure := manifestError().FindSubmatch(out)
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
		expire := p.removeArguments(repo, b.Label)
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

package repo

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path"
	"strconv"
	"strings"
	"time"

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

func (p *pgBackRest) output(ctx context.Context, args ...string) ([]byte, error) {
	if p.external != nil {
		return p.external(ctx, args)
	}
	var out bytes.Buffer
	err := p.run(ctx, proc.Cmd{Args: args, Stdout: &out})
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
func (p *pgBackRest) SetNote(ctx context.Context, b Backup, note string) error {
	return p.run(ctx, proc.Cmd{
		Args: []string{"annotate", p.repoOption(b.Repo), "--set=" + b.Name},
		Env:  []string{"PGBACKREST_ANNOTATION=" + noteKey + "=" + note},
	})
}

// Catalog lists the backups before the WAL, so that the WAL of every listed backup is included.
func (p *pgBackRest) Catalog(ctx context.Context, repo string) (Catalog, error) {
	c := Catalog{Repo: cmp.Or(repo, p.Repos()[0]), Histories: map[pgstate.Timeline]History{}}
	start := time.Now()
	var stanzas []stanzaInfo
	if err := p.decode(ctx, &stanzas, "info", p.repoOption(repo)); err != nil || len(stanzas) == 0 {
		return c, err
	}
	for _, r := range stanzas[0].Repo {
		if r.Status.Code == statusOther {
			return c, p.newError("info", 0, withoutHeaders(r.Status.Message), nil)
		}
	}
	archiveID, err := c.addInfo(stanzas[0])
	if err != nil || archiveID == "" {
		return c, err
	}
	var newest string
	for _, a := range stanzas[0].Archive {
		if a.ID == archiveID {
			newest = a.Max
		}
	}
	dir := path.Join("archive", stanzas[0].Name, archiveID)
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
	systems, current := map[int]Backup{}, 0
	for _, db := range info.DB {
		major, _ := strconv.Atoi(db.Version) // zero for 9.6 and older, which never match
		systems[db.ID] = Backup{SystemID: db.SystemID, Major: major}
		if db.ID > current {
			current = db.ID
			c.SystemID = db.SystemID
			c.Major = major
			archiveID = fmt.Sprintf("%s-%d", db.Version, db.ID)
		}
	}
	c.SegmentSize = defaultSegmentSize
	for _, listed := range info.Backup {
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
		b.Type = map[string]Type{"full": Full, "diff": Differential, "incr": Incremental}[listed.Type]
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

package ownership

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/safetext"
	"github.com/pgha/pgha/internal/feature/backup/repo"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// ErrOpaque means that archive_command is a script, or has a form, whose repository pgha cannot determine.
var ErrOpaque = errors.New("archive_command does not call pgbackrest or wal-g directly")

// Contents summarizes all repositories that a cluster archives to.
type Contents struct {
	// Initialized is false if an empty result might only mean that the repository is not mounted.
	Initialized bool
	// Partial is true if some of the repositories of pgha.backup were inspected, and others could not be.
	Partial bool
	// Used is true if there is any WAL or backup.
	Used bool
	// LacksBackup is true if one of the repositories of pgha.backup has no backup.
	LacksBackup bool
	// SystemID and Major identify the database system of the repository. They are zero if unknown.
	SystemID uint64
	Major    int
	// ChecksSystem is true if the tool itself rejects the WAL and the backups of any other database system.
	ChecksSystem bool
	// Timeline is the highest timeline in the archive, except those that are known to be foreign.
	Timeline pgstate.Timeline
	// LastSegment is the highest name of a segment in the repositories of pgha.backup.
	LastSegment string
	// Newest is the name of the newest backup. OwnerBackup is the newest one with a cluster ID, and Owner is that ID.
	Newest, OwnerBackup, Owner string
	// Busy is true while a backup is running.
	Busy bool
}

const pushOptionName = `\s--(no-)?(archive-|compress|process-max|spool-path|pg\d*-|db-)`

var (
	toolName = regexp.MustCompile(`(?i)pgbackrest|wal[-_]?g\b`)
	// pushCall matches a single command, without shell operators, that archives one file.
	pushCall = regexp.MustCompile("^([^;&|<>`\n]*(?:pgbackrest|wal-g)[^;&|<>`\n]*?)\\s(archive-push|wal-push)" +
		`(\s[^;&|<>]*?)??\s+["']?\S*%p["']?(\s[^;&|<>]*)?$`)
	// pushOption matches the options of archive-push that pgBackRest's other commands reject.
	pushOption = regexp.MustCompile(pushOptionName + `\S*`)
	// detachedValue matches such an option if the next word is its value, which would remain when it is removed.
	detachedValue = regexp.MustCompile(pushOptionName + `[^\s=]*\s+[^\s-]`)
	// closedText matches shell text that does not end inside quotes or a comment, so that arguments can be appended.
	closedText = regexp.MustCompile(`^(?:[^'"\\#]|\\.|\b#|'[^']*'|"(?:[^"\\]|\\.)*")*$`)
)

// Protected reports whether an archive_command uses pgBackRest or WAL-G, judging by its text.
func Protected(command string) bool { return toolName.MatchString(command) }

// commandRepository reaches a repository by replacing the subcommand in an archive_command.
type commandRepository struct {
	runner  proc.Runner
	command string
}

// split returns the command without its subcommand and file, and whether it is pgBackRest's.
func (r commandRepository) split() (base string, pgBackRest bool, err error) {
	m := pushCall.FindStringSubmatch(strings.TrimSpace(r.command))
	if m == nil {
		return "", false, ErrOpaque
	}
	base = strings.ReplaceAll(m[1]+m[3]+m[4], "%%", "%")
	if detachedValue.MatchString(base) {
		return "", false, ErrOpaque
	}
	base = pushOption.ReplaceAllString(base, "")
	if !closedText.MatchString(m[1]) || !closedText.MatchString(base) { // as in sh -c '...'
		return "", false, ErrOpaque
	}
	return base, m[2] == "archive-push", nil
}

func (r commandRepository) run(ctx context.Context, line string) ([]byte, error) {
	var out bytes.Buffer
	err := r.runner.RunLogged(ctx, proc.Cmd{
		Name:   "archive_command",
		Path:   "/bin/sh",
		Args:   []string{"-c", line},
		Stdout: &out,
	})
	return out.Bytes(), err
}

func (r commandRepository) inspect(ctx context.Context) (Contents, error) {
	base, pgBackRest, err := r.split()
	if err != nil {
		return Contents{}, err
	}
	subcommand, parse := " wal-show --detailed-json", parseWALShow
	if pgBackRest {
		subcommand, parse = " info --output=json", parseInfo
	}
	out, err := r.run(ctx, base+subcommand)
	if err != nil {
		return Contents{}, err
	}
	return parse(out)
}

// claim records id as the owner of a backup. Only pgBackRest can annotate an existing backup.
func (r commandRepository) claim(ctx context.Context, backup, id string) error {
	base, pgBackRest, err := r.split()
	if err != nil || !pgBackRest || backup == "" {
		return err
	}
	_, err = r.run(ctx, base+" annotate --set="+safetext.ShellQuote(backup)+
		" --annotation="+safetext.ShellQuote(repo.OwnerAnnotation+"="+id))
	return err
}

// catalog returns a function that lists the repository, or nil unless the command calls pgBackRest directly.
func (r commandRepository) catalog() func(context.Context) (repo.Catalog, error) {
	base, pgBackRest, err := r.split()
	if err != nil || !pgBackRest {
		return nil
	}
	return repo.ExternalCatalog(func(ctx context.Context, args []string) ([]byte, error) {
		words := []string{base}
		for _, arg := range args {
			words = append(words, safetext.ShellQuote(arg))
		}
		return r.run(ctx, strings.Join(words, " "))
	})
}

// database identifies a database system in the history of a stanza. Each repository numbers them separately.
type database struct {
	ID   int
	Repo int `json:"repo-key"`
}

// parseInfo parses the output of pgbackrest info. It ignores the backups and the WAL from before a stanza-upgrade.
func parseInfo(out []byte) (Contents, error) {
	var stanzas []struct {
		Archive []struct {
			Database database
			Max      string
		}
		Backup []struct {
			Database   database
			Label      string
			Annotation map[string]string
		}
		DB []struct {
			database
			SystemID uint64 `json:"system-id"`
			Version  string
		}
		Repo []struct {
			Status struct {
				Code    int
				Message string
			}
		}
		Status struct {
			Lock struct{ Backup struct{ Held bool } }
		}
	}
	if err := json.Unmarshal(out, &stanzas); err != nil || len(stanzas) != 1 {
		return Contents{}, errors.New("could not parse the output of pgbackrest info: expected one stanza")
	}
	const ok, missingStanza, noBackups = 0, 1, 2
	s := stanzas[0]
	c := Contents{Initialized: true, ChecksSystem: true, Busy: s.Status.Lock.Backup.Held}
	for _, r := range s.Repo {
		switch r.Status.Code {
		case ok, noBackups:
		case missingStanza:
			c.Initialized = false
		default:
			message, _, _ := strings.Cut(r.Status.Message, "\nHINT")
			return Contents{}, fmt.Errorf("pgbackrest info: %s", strings.Join(strings.Fields(message), " "))
		}
	}
	current := map[int]int{} // the ID of the current system in each repository
	for _, db := range s.DB {
		if db.ID > current[db.Repo] {
			current[db.Repo], c.SystemID = db.ID, db.SystemID
			c.Major, _ = strconv.Atoi(db.Version) // zero before PostgreSQL 10
		}
	}
	for _, a := range s.Archive {
		if a.Database.ID != current[a.Database.Repo] {
			continue
		}
		c.Used = c.Used || a.Max != ""
		if tl, err := strconv.ParseUint(a.Max[:min(8, len(a.Max))], 16, 32); err == nil {
			c.Timeline = max(c.Timeline, pgstate.Timeline(tl))
		}
	}
	for _, b := range s.Backup {
		if err := repo.CheckFormat(b.Label, b.Annotation); err != nil {
			return Contents{}, err
		}
		if b.Database.ID == current[b.Database.Repo] {
			c.Used = true
			c.addBackup(b.Label, b.Annotation)
		}
	}
	return c, nil
}

// parseWALShow parses the output of wal-g wal-show, which lists the timelines in the archive.
func parseWALShow(out []byte) (Contents, error) {
	var timelines []struct{ ID pgstate.Timeline }
	if err := json.Unmarshal(out, &timelines); err != nil {
		return Contents{}, fmt.Errorf("could not parse the output of wal-g wal-show: %w", err)
	}
	c := Contents{Initialized: true, Used: len(timelines) > 0}
	for _, t := range timelines {
		c.Timeline = max(c.Timeline, t.ID)
	}
	return c, nil
}

// addBackup records a backup that is newer than those added before.
func (c *Contents) addBackup(name string, annotations map[string]string) {
	c.Newest = name
	if id := annotations[repo.OwnerAnnotation]; id != "" {
		c.OwnerBackup, c.Owner = name, id
	}
}

// ignoreOtherSystem removes the owner if it is another database system, such as this cluster before pg_upgrade.
// The tool then protects the repository, and reports the mismatch until stanza-upgrade has run.
func (c *Contents) ignoreOtherSystem(systemID uint64) {
	if c.ChecksSystem && c.SystemID != 0 && c.SystemID != systemID {
		c.Owner, c.OwnerBackup = "", ""
	}
}

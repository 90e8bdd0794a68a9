package backupclient

import (
	"fmt"
	"slices"

	"github.com/dustin/go-humanize/english"

	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/base/problem"
)

// Notes returns what qualifies the recovery window of the repository.
func (r RepoOverview) Notes() (notes []Note) {
	if r.Error == "" && len(r.Backups) == 0 {
		notes = append(notes, Note{problem.Warning, "No backups yet, so nothing can be restored"})
	}
	if r.Waiting > 0 {
		notes = append(notes, Note{
			problem.Warning,
			"later commits are not archived yet: " + english.Plural(r.Waiting, "segment", "") + " waiting",
		})
	}
	damaged := slices.DeleteFunc(slices.Clone(r.Backups), func(b backupapi.Backup) bool { return !b.PageErrors })
	if n := len(damaged); n > 0 {
		notes = append(notes, Note{problem.Warning, fmt.Sprintf("damaged pages in %s, last in %s; %s",
			english.Plural(n, "backup", ""), damaged[n-1].Name, DamageAdvice)})
	}
	if len(r.Foreign) > 0 {
		notes = append(notes, Note{problem.Warning, fmt.Sprintf("%s; restores follow timeline %d",
			backupapi.DescribeForeign(r.Foreign), r.Window.Timeline)})
	}
	return notes
}

// Footnote explains the asterisk of the backups that the window does not include. It is empty if there is none.
func (r RepoOverview) Footnote() string {
	if !slices.ContainsFunc(r.Backups, func(b backupapi.Backup) bool { return !r.Window.Includes(b.Name) }) {
		return ""
	}
	return fmt.Sprintf("* not in the history of timeline %d, or its WAL is missing", r.Window.Timeline)
}

// Note is a sentence about a listing. pghactl backup list and the web UI both show every Note, so a finding that is
// added here needs no change in either. Anonymous users can read it, so it must not contain the output of a tool.
type Note struct {
	Severity problem.Severity
	Text     string
}

// DamageAdvice follows a statement about backups with damaged pages.
const DamageAdvice = "restores prefer other backups; run pghactl check-pages"

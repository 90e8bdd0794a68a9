package ui

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/backup/verify"
)

const (
	// listingTTL limits how often any number of pages make the backup tool list the repository.
	listingTTL = 10 * time.Second
	// listingTimeout is below the REST API's timeout for writing a response.
	listingTimeout = 12 * time.Second
)

type backupListing struct {
	backup.Overview
	err error
}

type backupsView struct {
	Error *notice
	Setup string // the command that configures backups, if there are none
	Facts []fact
	Repos []repoView
	Jobs  []backupJob
}

type repoView struct {
	backup.RepoOverview // with the newest backup first
	Tool                string
	Axis                *axis
	Notes               []notice
}

type backupJob struct {
	Name, Schedule, Last, Next string
	Failure                    string
	Running                    *progress
}

func (h *Handler) getBackups(w http.ResponseWriter, r *http.Request) {
	h.render(w, http.StatusOK, "backups-page", h.newPage(r, "Backups", "Backups", nil))
}

// getBackupListing serves the content of the page, which loads it separately because a repository can be slow.
func (h *Handler) getBackupListing(w http.ResponseWriter, r *http.Request) {
	listing := h.backups.get(listingTTL, func() (l backupListing) {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), listingTimeout)
		defer cancel()
		snap, _ := h.opts.Snapshot()
		l.Overview, l.err = backup.List(ctx, h.admin, cluster.Decode(snap, h.opts.Scope))
		return l
	})
	_, signedIn := h.session(r)
	h.render(w, http.StatusOK, "backups", newBackupsView(listing, h.opts.Scope, time.Now(), signedIn))
}

// newBackupsView includes the output of backup tools only if showErrors is set, because it can describe the storage.
func newBackupsView(l backupListing, scope string, now time.Time, showErrors bool) backupsView {
	cause := func(text string) string {
		if showErrors {
			return text
		}
		return "for the cause, sign in or run " + commandLine("backup", "list", scope)
	}
	if l.err != nil {
		return backupsView{Error: &notice{toneCritical, "Could not list the backups.", cause(l.err.Error())}}
	}
	if l.Tool == "" && len(l.Jobs) == 0 {
		return backupsView{Setup: commandLine("edit-config", scope, "--set", "pgha.backup=/var/lib/pgbackrest")}
	}
	v := backupsView{Facts: backupFacts(l.Overview, now)}
	for _, r := range l.Repos {
		view := newRepoView(r, l.Tool, now)
		if r.Error != "" {
			view.Notes = []notice{{toneCritical, "Could not list this repository.", cause(r.Error)}}
		}
		v.Repos = append(v.Repos, view)
	}
	for _, j := range l.Jobs {
		row := newBackupJob(j, now)
		if j.Failures > 0 {
			row.Failure = "Failed " + ago(j.LastFailure, now) + ": " + cause(j.Error)
		}
		v.Jobs = append(v.Jobs, row)
	}
	return v
}

func backupFacts(o backup.Overview, now time.Time) []fact {
	oldest, newest := fact{Label: "Oldest restorable time", Value: "None"}, fact{
		Label: "Newest restorable time",
		Value: "None",
	}
	last, verified := fact{Label: "Last backup", Value: "None"}, fact{Label: "Last verified restore", Value: "Never"}
	var from, to, stop time.Time
	for _, r := range o.Repos {
		for _, v := range r.Window.Intervals {
			if from.IsZero() || v.From.Before(from) {
				from = v.From
				oldest.Value = ago(v.From, now)
				oldest.Note = formatTime(v.From)
			}
			if v.To.After(to) {
				to = v.To
				newest.Value = ago(v.To, now)
				newest.Note = formatTime(v.To)
			}
		}
		for _, b := range r.Backups {
			if b.Stop.After(stop) {
				stop = b.Stop
				last.Value = ago(b.Stop, now)
				last.Note = string(b.Type) + ", " + formatBytes(uint64(b.Size))
			}
		}
	}
	for _, j := range o.Jobs {
		var result verify.Result
		if j.Kind == verify.Kind && !j.LastSuccess.IsZero() && json.Unmarshal(j.Result, &result) == nil {
			took := time.Duration((result.RestoreSeconds + result.ReplaySeconds) * float64(time.Second))
			verified.Value, verified.Note = ago(j.LastSuccess, now), "restored in "+formatDuration(took)
		}
	}
	return []fact{oldest, newest, last, verified}
}

func newRepoView(r backup.RepoOverview, tool string, now time.Time) repoView {
	v := repoView{RepoOverview: r, Tool: tool}
	if len(r.Backups) == 0 {
		v.Notes = []notice{{Tone: toneWarning, Text: "There is no backup yet, so nothing can be restored."}}
		return v
	}
	first := r.Backups[0].Stop
	v.Axis = newAxis("Recovery window of "+r.Name, first.Add(-now.Sub(first)/40), now)
	for _, i := range r.Window.Intervals {
		v.Axis.addSpan(i.From, i.To, toneOK, "restorable",
			"Restorable from "+formatTime(i.From)+" to "+formatTime(i.To))
	}
	for _, gap := range r.Window.Gaps {
		end := gap.To
		until := formatTime(gap.To)
		t := toneWarning
		if gap.Open {
			end = now
			until = "the next backup"
			t = toneCritical
		}
		text := fmt.Sprintf("Gap from %s to %s", formatTime(gap.From), until)
		v.Axis.addSpan(gap.From, end, toneCritical, "gap", text)
		v.Notes = append(v.Notes, notice{
			t, text, english.Plural(gap.Missing, "WAL segment", "") + " missing from " + gap.FirstMissing,
		})
	}
	for _, b := range r.Backups {
		icon := "ring"
		if b.Type == "full" {
			icon = "dot"
		}
		v.Axis.addMark(b.Stop, toneInfo, icon, b.Name)
	}
	v.Backups = slices.Clone(r.Backups)
	slices.Reverse(v.Backups)
	return v
}

func newBackupJob(j backup.JobOverview, now time.Time) backupJob {
	row := backupJob{Name: j.Name, Schedule: j.Schedule, Last: "never"}
	if !j.LastSuccess.IsZero() {
		row.Last = ago(j.LastSuccess, now)
	}
	switch {
	case j.Running != nil:
		row.Running = byteProgress("Running on "+j.Running.Member, j.Running.Progress.Done, j.Running.Progress.Total, 0)
	case j.Next.After(now):
		row.Next = "in " + formatAge(j.Next.Sub(now))
	case !j.Next.IsZero():
		row.Next = "due"
	}
	return row
}

package ui

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/backupclient"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/api/dumpapi"
	"github.com/pgha/pgha/internal/base/problem"
)

const (
	// listingInterval limits how often any number of pages make the backup tool list the repository.
	listingInterval = 10 * time.Second
	listingMaxAge   = 70 * time.Second
	// listingTimeout is only a last resort, because an agent reports a repository that does not respond.
	listingTimeout = time.Hour
)

type backupListing struct {
	backupclient.Overview
	err error
}

type backupsView struct {
	Notices []notice
	Starts  []plan // empty unless a tool is configured
	Setup   string // the command that configures backups, if there are none
	Facts   []fact
	Repos   []repoView
	Dumps   *[]dumpapi.Summary // nil unless they are configured
	Jobs    []backupJob
}

type repoView struct {
	backupclient.RepoOverview // with the newest backup first
	Tool                      string
	Axis                      *axis
	Findings                  []notice
}

type backupJob struct {
	Name, Schedule, Last, Took, Next string
	Failure                          string
	Running                          *progress
}

func (h *Handler) backupsData(ctx context.Context, f *frame, r reader) any {
	state := *f.View.Source
	// An agent that hangs would use up the time of the listing.
	state.Members = slices.DeleteFunc(slices.Clone(state.Members), func(m cluster.Member) bool {
		return slices.ContainsFunc(f.View.Members, func(v api.MemberStatus) bool {
			return v.Name == m.Name && v.NotResponding
		})
	})
	key := fmt.Sprintln(cluster.JoinNames(admin.LeaderFirst(&state)), state.Config.ModRevision)
	listing, age := h.backups.get(ctx, key, func(ctx context.Context) (l backupListing) {
		l.Overview, l.err = backupclient.List(ctx, h.admin, &state)
		return l
	})
	v := backupsView{Notices: []notice{{Tone: toneIdle, Text: "Listing the repository…"}}}
	if listing != nil {
		v = newBackupsView(*listing, h.opts.Scope, f.Now, r.SignedIn())
	}
	if listing != nil && age > 2*listingInterval {
		v.Notices = append(v.Notices, notice{
			toneWarning, "This listing is " + formatAge(age) + " old.", "the next one is running",
		})
	}
	v.Notices = append(backupProblems(f.View), v.Notices...)
	for _, kind := range backupTypes() {
		if p, err := planBackup(f.View.Source, kind); err == nil && !p.Refused() {
			v.Starts = append(v.Starts, p)
		}
	}
	return v
}

// backupProblems returns the problems of archiving and backups. They are newer than the listing.
func backupProblems(v *cluster.View) (notices []notice) {
	for _, p := range v.Problems {
		family, _, _ := strings.Cut(string(p.Code), "_")
		related := slices.Contains([]string{"backup", "archive", "archiving"}, family) || p.Service == problem.Repository
		if related && p.Severity != problem.Info {
			notices = append(notices, notice{toneOf(p.Severity), unlessNamed(v, p.Cause()), p.Remedy})
		}
	}
	return notices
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
		return backupsView{Notices: []notice{{toneCritical, "Could not list the backups.", cause(l.err.Error())}}}
	}
	if l.Tool == "" && len(l.Jobs)+len(l.Extra)+len(l.ExtraErrors) == 0 {
		return backupsView{Setup: backupSetup(scope)}
	}
	var v backupsView
	if l.Tool != "" {
		v.Facts = backupFacts(l.Overview, now)
	}
	for _, name := range slices.Sorted(maps.Keys(l.ExtraErrors)) {
		v.Notices = append(v.Notices, notice{toneCritical, "Could not list the " + name + ".", cause(l.ExtraErrors[name])})
	}
	if dumps := new([]dumpapi.Summary); json.Unmarshal(l.Extra[dumpapi.Listing], dumps) == nil {
		v.Dumps = dumps
	}
	for _, r := range l.Repos {
		view := newRepoView(r, l.Tool, now)
		if r.Error != "" {
			view.Findings = []notice{{toneCritical, "Could not list this repository.", cause(r.Error)}}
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

func backupFacts(o backupclient.Overview, now time.Time) []fact {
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
		var result backupapi.VerifyResult
		if j.Kind == backupapi.VerifyKind && !j.LastSuccess.IsZero() && json.Unmarshal(j.Result, &result) == nil {
			took := time.Duration((result.RestoreSeconds + result.ReplaySeconds) * float64(time.Second))
			verified.Value, verified.Note = ago(j.LastSuccess, now), "restored in "+formatDuration(took)
		}
	}
	return []fact{oldest, newest, last, verified}
}

func newRepoView(r backupclient.RepoOverview, tool string, now time.Time) repoView {
	v := repoView{RepoOverview: r, Tool: tool}
	for _, note := range r.Notes() {
		v.Findings = append(v.Findings, notice{Tone: toneOf(note.Severity), Text: sentence(note.Text)})
	}
	if len(r.Backups) == 0 {
		return v
	}
	first := r.Backups[0].Stop
	v.Axis = newAxis("Recovery window of "+r.Name, first.Add(-now.Sub(first)/40), now)
	for _, i := range r.Window.Intervals {
		text := "Restorable from " + formatTime(i.From) + " to " + formatTime(i.To)
		v.Axis.addSpan(i.From, i.To, toneOK, "restorable", text)
		v.Findings = append(v.Findings, notice{Tone: toneOK, Text: text})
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
		v.Findings = append(v.Findings, notice{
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

func newBackupJob(j backupclient.JobOverview, now time.Time) backupJob {
	row := backupJob{Name: j.Name, Schedule: j.Schedule, Last: "never"}
	if !j.LastSuccess.IsZero() {
		row.Last = ago(j.LastSuccess, now)
		row.Took = formatDuration(time.Duration(j.Seconds * float64(time.Second)))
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

package backup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/backupclient"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup/repo"
)

// ToolsPath is the route that returns Tools.
const ToolsPath = backupclient.Path + "/tools"

// A listing that has taken slowListing continues only if the repository lists its backups within respondTimeout.
const (
	slowListing    = 15 * time.Second
	respondTimeout = 30 * time.Second
)

// Tools lists the programs that a member has, whether or not they are configured.
type Tools struct {
	Installed []string `json:"installed"`
}

// Overview lists the repositories and the jobs. A part that cannot be read carries its own error.
func (m *Manager) Overview(ctx context.Context) backupclient.Overview {
	o := backupclient.Overview{
		Repos: []backupclient.RepoOverview{}, Extra: map[string]json.RawMessage{}, ExtraErrors: map[string]string{},
	}
	limited, cancel := context.WithTimeout(ctx, slowListing+respondTimeout)
	defer cancel()
	o.Jobs = m.Jobs(limited)
	for name, list := range m.listings {
		value, err := list(limited)
		if err == nil && value != nil {
			o.Extra[name], err = json.Marshal(value)
		}
		if err != nil {
			delete(o.Extra, name)
			o.ExtraErrors[name] = err.Error()
		}
	}
	tool := m.Tool()
	if tool == nil {
		return o
	}
	o.Tool = tool.Name()
	for _, name := range tool.Repos() {
		r := backupclient.RepoOverview{Name: name, Backups: []backupapi.Backup{}, WAL: []backupapi.Range{}}
		if c, err := m.catalog(ctx, tool, name); err != nil {
			r.Error = err.Error()
		} else {
			recorded := c.ForeignTimelines()
			if m.repoStatus().ready { // this cluster owns the repository
				c = c.OwnedOn(m.PrimaryTimeline())
			}
			r.Backups = append(r.Backups, c.Backups...)
			r.Window, r.Waiting = c.Window(0), c.Waiting
			r.Foreign = c.ForeignTimelines()
			r.WAL = append(r.WAL, c.Ranges()...)
			// The leader should not act on a gap or a foreign timeline later than the operator sees it.
			if known := m.repoStatus(); known.ready &&
				(known.needs[name] == "" && r.Window.NeedsBackup() || !slices.Equal(recorded, r.Foreign)) {
				m.requestListing()
			}
		}
		o.Repos = append(o.Repos, r)
	}
	return o
}

// catalog is like tool.Catalog, but fails for a directory that lacks its marker. It tells a long archive from a
// repository that does not respond long before the listing would count as stalled.
func (m *Manager) catalog(ctx context.Context, tool repo.Tool, name string) (repo.Catalog, error) {
	if err := m.CheckMarker(ctx, tool.Directory(name)); errors.Is(err, ErrMarkerMissing) {
		return repo.Catalog{}, err
	}
	ctx, stop := m.WhileTool(ctx, tool)
	defer stop()
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	defer time.AfterFunc(slowListing, func() {
		limited, cancel := context.WithTimeout(ctx, respondTimeout)
		defer cancel()
		if _, err := tool.Backups(limited, name); err != nil && limited.Err() != nil {
			fail(fmt.Errorf("no response within %s", slowListing+respondTimeout))
		}
	}).Stop()
	c, err := tool.Catalog(ctx, name)
	if err != nil && ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	return c, err
}

// PrimaryTimeline returns the timeline of the local server if it is the cluster's primary, and otherwise zero.
func (m *Manager) PrimaryTimeline() pgstate.Timeline {
	if !m.host.Member.State().Writable || m.host.Member.LeaderFor() <= 0 {
		return 0
	}
	return m.opt.Server().Timeline
}

// Jobs returns the schedule and the last outcome of each job. It lists no repository.
func (m *Manager) Jobs(ctx context.Context) []backupclient.JobOverview {
	records, _ := feature.NewRecords(m.host.Store).List(ctx) // without the store, the last known state is still useful
	s := readState(m.host.Snapshot())
	list, needs := entries(m.Settings(), m.jobs), m.repoStatus().needs
	s.record(list, records, time.Now().UTC())
	jobs := []backupclient.JobOverview{}
	for _, e := range list {
		j := backupclient.JobOverview{
			Name: e.name, Schedule: e.schedule.String(), Next: s.next(e, needs[e.params.Repo]).at,
			JobStatus: s.Jobs[e.name],
		}
		for _, r := range records {
			if !r.Status.Finished() && e.owns(r) {
				j.Running = &r
			}
		}
		if j.Running != nil || !j.Next.IsZero() || !j.LastSuccess.IsZero() {
			jobs = append(jobs, j)
		}
	}
	return jobs
}

// sharedOverview lets concurrent requests share one listing, so that they do not start many processes.
func (m *Manager) sharedOverview(ctx context.Context) any {
	select {
	case r := <-m.listing.DoChan("", func() (any, error) { return m.Overview(context.WithoutCancel(ctx)), nil }):
		return r.Val
	case <-ctx.Done():
	}
	o := backupclient.Overview{Repos: []backupclient.RepoOverview{}, Jobs: []backupclient.JobOverview{}, Pending: true}
	if tool := m.Tool(); tool != nil {
		o.Tool = tool.Name()
		for _, name := range tool.Repos() {
			o.Repos = append(o.Repos, backupclient.RepoOverview{
				Name: name, Error: "the listing is still running", Backups: []backupapi.Backup{}, WAL: []backupapi.Range{},
			})
		}
	}
	return o
}

func installedTools(context.Context) Tools {
	missing := func(name string) bool { return repo.CheckInstalled(name) != nil }
	return Tools{slices.DeleteFunc([]string{"pgbackrest", "wal-g"}, missing)}
}

// CheckTool is for admin.Checks. It returns an error if next switches to a backup tool that is missing on a member that
// may become the leader. A member that does not respond reports the problem itself later.
func CheckTool(ctx context.Context, c *admin.Client, state *cluster.State, next []byte) error {
	before, _, _ := config.ParseDynamic(state.Config.Raw) // an invalid configuration names no tool
	after, _, _ := config.ParseDynamic(next)
	program := after.Backup.Program()
	if program == "" || program == before.Backup.Program() {
		return nil
	}
	var lacking []cluster.Member
	for _, m := range state.Members {
		if m.Member.Tags.NoFailover && !state.IsLeader(m) {
			continue
		}
		if tools, err := admin.GetPublic[Tools](ctx, c, m, ToolsPath); err != nil {
			c.Noticef("could not check whether member %s has %s: %s", m.Name, program, err)
		} else if !slices.Contains(tools.Installed, program) {
			lacking = append(lacking, m)
		}
	}
	if len(lacking) == 0 {
		return nil
	}
	return errhint.With(
		fmt.Errorf("pgha.backup: %s is not installed on %s; nothing was written", program, cluster.JoinNames(lacking)),
		"install %s on every member that can become the leader, in the agent's PATH", program,
	)
}

package backup

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/backupclient"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup/repo"
)

// This file lists what a change of the settings would delete, before the operator confirms it.

// ExpiryPath is the REST endpoint that takes a dynamic configuration, and returns its Deletions.
const ExpiryPath = backupclient.Path + "/expiry"

// previewTimeout limits the listing, for which an edit waits.
const previewTimeout = 20 * time.Second

// Deletion is what a retention would delete from one repository, or from the destination of dumps.
type Deletion struct {
	From string `json:"from"`
	repo.Expiry
	// Error is set if the content could not be listed.
	Error string `json:"error,omitempty"`
}

// NewDeletion returns the Deletion for the result of a listing.
func NewDeletion(from string, e repo.Expiry, err error) Deletion {
	if err != nil {
		return Deletion{From: from, Error: err.Error()}
	}
	return Deletion{From: from, Expiry: e}
}

// changedRepos returns the repositories of next whose tool, location or retention differs from that in before.
func changedRepos(before, next config.Backup) []string {
	old, tool := repo.New(before, repo.Local{}), repo.New(next, repo.Local{})
	if tool == nil {
		return nil
	}
	return slices.DeleteFunc(tool.Repos(), func(name string) bool {
		return old != nil && old.Retention() == tool.Retention() && old.Location(name) == tool.Location(name) &&
			(before.To == "") == (next.To == "") // only "to" has a default retention
	})
}

// changesDumps reports whether next gives the dumps another location or retention.
func changesDumps(before, next config.Backup) bool {
	old, dumps := before.Logical, next.Logical
	return dumps != nil && (old == nil || old.To != dumps.To || old.Keep != dumps.Keep)
}

// mountPreview serves ExpiryPath. The request chooses the options of the tool, so it needs the rights of an edit.
func (m *Manager) mountPreview(local repo.Local) {
	feature.Route[json.RawMessage, []Deletion]{
		Method: http.MethodPost, Path: ExpiryPath, Access: api.Admin, Timeout: previewTimeout,
		Action: "list the backups that other settings would delete",
		Serve: func(r *http.Request, body json.RawMessage) ([]Deletion, error) {
			next, _, err := config.ParseDynamic(body)
			if err != nil {
				return nil, feature.BadRequest(err)
			}
			return m.preview(r.Context(), local, next.Backup)
		},
	}.Mount(m.host)
}

func (m *Manager) preview(ctx context.Context, local repo.Local, next config.Backup) (all []Deletion, err error) {
	if err := os.MkdirAll(local.Dir, 0o700); err != nil {
		return nil, err
	}
	if local.Dir, err = os.MkdirTemp(local.Dir, "preview-"); err != nil {
		return nil, err
	}
	defer func() { _ = os.RemoveAll(local.Dir) }() // it holds only a few small files
	tool := repo.New(next, local)
	for _, name := range changedRepos(m.Settings(), next) {
		e, err := tool.Expiring(ctx, name)
		all = append(all, NewDeletion(name, e, err))
	}
	for _, j := range m.jobs {
		if j.Destination != nil && changesDumps(m.Settings(), next) {
			all = append(all, j.Destination.Expiring(ctx, next))
		}
	}
	return all, nil
}

// ExpiryWarnings is for admin.Checks. It lists the backups and dumps that the dynamic configuration next would delete.
func ExpiryWarnings(ctx context.Context, c *admin.Client, state *cluster.State, next []byte) (warnings []string) {
	before, _, _ := config.ParseDynamic(state.Config.Raw) // an invalid configuration names no repository
	after, _, _ := config.ParseDynamic(next)
	if len(changedRepos(before.Backup, after.Backup)) == 0 && !changesDumps(before.Backup, after.Backup) {
		return nil
	}
	all, err := admin.PostToLeader[[]Deletion](ctx, c, state, previewTimeout, ExpiryPath, json.RawMessage(next))
	if err != nil {
		all = []Deletion{NewDeletion("the backups", repo.Expiry{}, err)}
	}
	for _, d := range all {
		if text := d.String(); text != "" {
			warnings = append(warnings, "pgha.backup: "+text)
		}
	}
	return warnings
}

// String describes the deletion, or returns "" if nothing is deleted.
func (d Deletion) String() string {
	switch {
	case d.Error != "":
		return fmt.Sprintf("could not list what the retention will delete from %s: %s", d.From, d.Error)
	case len(d.Backups) > 0:
		return fmt.Sprintf("the retention will permanently delete from %s: %s (%d in all)", d.From,
			strings.Join(d.Backups, ", "), len(d.Backups))
	case d.WAL:
		return fmt.Sprintf("the retention will permanently delete older WAL from %s, but no backup", d.From)
	}
	return ""
}

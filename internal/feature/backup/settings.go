package backup

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/base/storedformat"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup/repo"
)

// Saved is what the leader keeps with the newest backup, so that the cluster can be recreated from the repository
// alone. Unlike a table, it can be read before the restore, when the new hosts are set up.
type Saved struct {
	// Settings is the dynamic configuration.
	Settings json.RawMessage `json:"settings"`
	// Pooler is pgha.poolers.on_members of the leader's file.
	Pooler bool `json:"pooler"`
	// Leader is the URL of the leader's REST API.
	Leader string `json:"leader"`
	// CA is the fingerprint of the CA that derives from the cluster secret. It is empty without a secret.
	CA string `json:"ca,omitempty"`
}

// SavedIn returns what was last saved in a repository, or the zero value if nothing was.
func SavedIn(c repo.Catalog) (s Saved, _ error) {
	for _, b := range slices.Backward(c.Backups) {
		if b.Note == "" {
			continue
		}
		if err := storedformat.Parse(b.Annotations[repo.FormatAnnotation]).Check("backup " + b.Name); err != nil {
			return s, err
		}
		text, err := base64.StdEncoding.DecodeString(b.Note)
		if err = errors.Join(err, json.Unmarshal(text, &s)); err != nil {
			return s, fmt.Errorf("could not decode the settings that were saved with backup %s: %w", b.Name, err)
		}
		break
	}
	return s, nil
}

// savedState holds the inputs of a successful saveSettings.
type savedState struct {
	tool     repo.Tool
	settings string
	pooler   bool
	ca       string
}

// watchSettings saves the settings after each change, or after the backup that is running then. It runs on the leader.
func (m *Manager) watchSettings(ctx context.Context, env feature.Env) error {
	const source = "settings"
	defer env.Problems.Clear(source)
	var retry time.Time
	first := true
	for range env.Every(ctx, feature.TickInterval, m.hasTool) {
		status := m.repoStatus()
		if !status.ready { // the cause is reported elsewhere
			env.Problems.Clear(source)
			continue
		}
		if time.Now().Before(retry) || !m.writing.TryLock() {
			continue
		}
		if first { // another leader may have saved other settings meanwhile
			m.saved, first = nil, false
		}
		err := m.saveSettings(ctx, status.tool)
		m.writing.Unlock()
		if err == nil || ctx.Err() != nil {
			env.Problems.Clear(source)
			continue
		}
		retry = time.Now().Add(problemListInterval)
		env.Problems.Set(source, Codes().New(BackupSettingsUnsaved,
			"could not save the cluster's settings with the backups: %v", err).
			WithRemedy("check the repository; the leader tries again every minute"))
	}
	return nil
}

// saveSettings attaches the current settings to the newest backup of each repository. The caller holds m.writing.
func (m *Manager) saveSettings(ctx context.Context, tool repo.Tool) error {
	annotator, ok := tool.(repo.Annotator)
	if !ok {
		return nil
	}
	s := m.host.Settings()
	now := savedState{tool, string(s.Dynamic.Raw), s.Config.Pgha.Poolers.OnMembers, ""}
	if m.opt.Identity.FromSecret() {
		now.ca = m.opt.Identity.Status().CAFingerprint
	}
	if m.saved != nil && *m.saved == now {
		return nil
	}
	m.saved = nil
	ctx, cancel := context.WithTimeout(ctx, repositoryTimeout)
	defer cancel()
	cluster := dcs.Decode(m.host.Snapshot())
	self, _ := cluster.Member(m.host.Member.State().Name)
	text, err := json.Marshal(Saved{Settings: s.Dynamic.Raw, Pooler: now.pooler, Leader: self.APIURL, CA: now.ca})
	if err != nil {
		return err
	}
	if err := m.checkPreconditions(ctx); err != nil {
		return err
	}
	note := base64.StdEncoding.EncodeToString(text)
	var errs []error
	for _, name := range tool.Repos() {
		c, err := tool.Backups(ctx, name)
		if err == nil && len(c.Backups) > 0 {
			if newest := c.Backups[len(c.Backups)-1]; newest.Note != note {
				err = annotator.SetNote(ctx, newest, note)
			}
		}
		errs = append(errs, err)
	}
	if err = errors.Join(errs...); err == nil {
		m.saved = &now
	}
	return err
}

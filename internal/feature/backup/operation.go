package backup

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup/repo"
	"github.com/pgha/pgha/internal/feature/backup/standby"
)

// Kind is the kind of the operation that takes a physical backup. Its parameters are Params, and its result is the
// repo.Backup.
const Kind = "backup"

// Params are the parameters of a backup.
type Params struct {
	Repo string    `json:"repo,omitempty"` // default: the first one
	Type repo.Type `json:"type,omitempty"` // default: full
	// Reason and Request are set by the scheduler for a full backup outside the schedule.
	Reason  string `json:"reason,omitempty"`
	Request uint64 `json:"request,omitempty"`
}

// parseParams decodes and checks the parameters of a backup, and fills in their defaults.
func parseParams(raw json.RawMessage, tool repo.Tool) (p Params, err error) {
	if tool == nil {
		return p, errors.New("no backup repository is configured: set pgha.backup with pghactl edit-config")
	}
	if len(raw) > 0 {
		decoder := json.NewDecoder(bytes.NewReader(raw))
		decoder.DisallowUnknownFields()
		if err := decoder.Decode(&p); err != nil {
			return p, fmt.Errorf(`expected the parameters "repo" and "type": %w`, err)
		}
	}
	p.Repo, p.Type = cmp.Or(p.Repo, tool.Repos()[0]), cmp.Or(p.Type, repo.Full)
	switch {
	case !slices.Contains(tool.Repos(), p.Repo):
		err = fmt.Errorf("repo: %q is not configured: use %s", p.Repo, strings.Join(tool.Repos(), " or "))
	case !slices.Contains(backupTypes(), p.Type):
		err = fmt.Errorf("type: %q: expected full, differential or incremental", p.Type)
	case p.Type != repo.Full && tool.Name() == "wal-g":
		err = fmt.Errorf(
			"type: %q: WAL-G chooses the type itself: use full, and WALG_DELTA_MAX_STEPS for delta backups", p.Type,
		)
	}
	return p, err
}

func (m *Manager) validate(raw json.RawMessage) error {
	_, err := parseParams(raw, m.Tool())
	switch server := m.opt.Server(); {
	case err != nil:
		return err
	case server.StandbyCluster:
		return errors.New("a standby cluster takes no backups: back up the primary cluster")
	case server.RestartPending:
		return errors.New("archive_mode is not in effect yet: run pghactl restart --pending")
	}
	return nil
}

// connectTimeout is how long a resumed backup waits for the restarted agent to observe its server.
const connectTimeout = 30 * time.Second

// backUp takes a backup, reads it back and applies the retention. After a restart of the agent, the tool reuses the
// copied files.
func (m *Manager) backUp(ctx context.Context, env feature.Env, run *feature.Execution) (any, error) {
	for until := time.Now().Add(connectTimeout); !env.Member.State().Writable && time.Now().Before(until); {
		if !wait.Sleep(ctx, tick) {
			return nil, ctx.Err()
		}
	}
	tool := m.Tool()
	p, err := parseParams(run.Params, tool)
	if err != nil {
		return nil, err
	}
	if err := m.passGates(ctx); err != nil {
		return nil, err
	}
	m.writing.Lock()
	defer m.writing.Unlock()
	m.saved = nil
	resumed := run.Checkpoint != nil
	if !resumed {
		if err := m.copyFiles(ctx, tool, p, run); err != nil {
			return nil, err
		}
	}
	defer m.backedUp(p.Repo)
	c, err := tool.Catalog(ctx, p.Repo)
	if repo.IgnoreUnlistedWAL(err) != nil {
		return nil, fmt.Errorf("could not find the backup in the repository: %w", err)
	}
	if len(c.Backups) == 0 {
		return nil, fmt.Errorf("%s reported success, but %s lists no backup", tool.Name(), p.Repo)
	}
	taken := c.Backups[len(c.Backups)-1]
	if !resumed {
		if err := tool.ReadBack(ctx, taken); err != nil {
			return nil, fmt.Errorf("could not read backup %s back, so no other was expired: %w", taken.Name, err)
		}
		_ = run.Save(ctx, "copied") // without it, a restart during the next step repeats the backup
	}
	_ = m.saveSettings(ctx, tool) // before older backups expire; watchSettings retries and reports a failure
	run.Report(feature.Progress{Message: "removing expired backups"})
	// The backup is valid. A failure here must not lead to a retry, which would fill the repository even faster.
	_ = m.expire(ctx, tool, c)
	run.Report(feature.Progress{})
	return taken, nil
}

func (m *Manager) copyFiles(ctx context.Context, tool repo.Tool, p Params, run *feature.Execution) error {
	run.Report(feature.Progress{Message: "starting " + string(p.Type) + " backup"})
	if !m.repoStatus().ready {
		if err := m.initialize(ctx, tool); err != nil {
			return err
		}
	}
	o := repo.BackupOptions{Repo: p.Repo, Type: p.Type}
	if m.Annotations != nil {
		o.Annotations = m.Annotations()
	}
	return m.Standbys.Run(ctx, run, standby.Task{
		Kind: Kind, Resumable: true,
		OnStandby: func(ctx context.Context, member string, unconfirmed bool, send standby.Send) error {
			o.NoResume = unconfirmed // two members must not write the files of one backup
			return m.serveStandby(ctx, tool, o, member, send)
		},
		OnPrimary: func(unconfirmed bool) error {
			o.NoResume = unconfirmed
			return m.copyLocal(ctx, tool, o, run.Report)
		},
	})
}

// backedUp discards what the last listing found for a repository, and requests a new one.
func (m *Manager) backedUp(name string) {
	m.locked(func() {
		m.repos.needs = maps.Clone(m.repos.needs) // the scheduler may be reading the old map
		delete(m.repos.needs, name)
	})
	m.requestListing()
}

func (m *Manager) requestListing() {
	select {
	case m.relist <- struct{}{}:
	default:
	}
}

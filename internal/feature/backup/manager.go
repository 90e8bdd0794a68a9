// Package backup schedules physical backups, and jobs of other packages such as dumps, for the cluster as a whole.
//
// The leader starts each run as an operation (package feature), and records its outcome in the consensus store, so the
// schedule continues after a failover. Nothing here runs on the decision loop. Package repo runs the tools.
package backup

import (
	"context"
	"reflect"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup/repo"
	"github.com/pgha/pgha/internal/feature/backup/standby"
)

// Server describes the local PostgreSQL and its member.
type Server struct {
	Timeline pgstate.Timeline // zero if unknown
	// RestartPending means that archive_mode has changed and is not in effect yet.
	RestartPending bool
	// ArchivingFails means that the member reports the problem archiving_failed.
	ArchivingFails bool
	// MayLead is false for a member with the tag nofailover.
	MayLead        bool
	StandbyCluster bool
	// FedByRepository is true in a standby cluster whose only source of WAL is the repository of pgha.backup.
	FedByRepository bool
}

// Options connects a Manager to the local server. Server must not block.
type Options struct {
	Server func() Server
	// NewTool returns the tool for the settings, or nil if they name none.
	NewTool func(config.Backup) repo.Tool
	// History returns the ancestors of a timeline of the local server.
	History func(pgstate.Timeline) (pgstate.History, error)
	// QueueHistory has the local server archive the history file of a timeline.
	QueueHistory func(pgstate.Timeline) error
	// Unarchived returns the oldest file that the local server has yet to archive, or "", and how long it has waited.
	Unarchived func() (name string, waiting time.Duration)
	// Identity is the member's certificate, or nil.
	Identity *pki.Identity
}

// Job is scheduled work other than a physical backup. Each run is an operation.
type Job struct {
	// Kind names the operation, which the caller registers.
	Kind string
	// Schedule returns the zero value if the job is disabled.
	Schedule func(config.Backup) config.Schedule
	// Retry repeats a failed run after a growing delay. Otherwise the job waits for its next scheduled time.
	Retry bool
	// Immediately starts the first run as soon as the job is configured.
	Immediately bool
	// OnRequest records the runs that operators request while there is a repository but no schedule for the job.
	OnRequest bool
	// Start, if set, starts the operation, possibly on another member. By default the leader runs it, without
	// parameters.
	Start func(ctx context.Context) error
}

// Manager runs backups and scheduled jobs. Set Annotations and call the Add methods before the host runs.
type Manager struct {
	// Annotations, if set, returns what is stored with each backup.
	Annotations func() map[string]string
	// Standbys runs the work of an operation on a standby.
	Standbys *standby.Dispatcher

	opt           Options
	host          *feature.Host
	jobs          []Job
	preconditions []func(context.Context) error
	listings      map[string]func(context.Context) (any, error)
	listing       singleflight.Group
	// relist makes the leader list the repositories again.
	relist chan struct{}
	// writing is held during a backup, an expiry and while the settings are saved. All rewrite the tool's list of
	// backups, and the tool's own lock does not cover a backup on a standby.
	writing sync.Mutex
	// saved is what the repositories are known to have, or nil. It is guarded by writing.
	saved *savedState

	mu       sync.Mutex
	settings config.Backup // from which tool was built
	tool     repo.Tool
	// writable is the last tool whose repositories this member could write to.
	writable repo.Tool
	repos    repoStatus
}

// New returns a Manager and registers its services and the operation "backup" with host.
func New(host *feature.Host, opt Options) *Manager {
	m := &Manager{
		opt: opt, host: host, listings: map[string]func(context.Context) (any, error){}, relist: make(chan struct{}, 1),
		Standbys: standby.New(host),
	}
	m.Standbys.Handle(Kind, m.copyStandby)
	host.AddService(feature.Service{Name: "backup tool", Run: m.watchTool})
	host.AddService(feature.Service{Name: "backup storage", Run: m.watchSharing})
	host.AddService(feature.Service{Name: "backup repository", LeaderOnly: true, Run: m.watchRepos})
	host.AddService(feature.Service{Name: "backup source", LeaderOnly: true, Run: m.watchSource})
	host.AddService(feature.Service{Name: "backup schedule", LeaderOnly: true, Run: m.schedule})
	host.AddService(feature.Service{Name: "backup settings", LeaderOnly: true, Run: m.watchSettings})
	host.AddService(feature.Service{Name: "backup retention", LeaderOnly: true, Run: m.watchRetention})
	host.AddOperation(feature.Operation{
		OperatorParams: []string{"repo", "type"},
		Kind:           Kind,
		LeaderOnly:     true,
		Resumable:      true,
		Validate:       m.validate,
		Run:            m.backUp,
	})
	return m
}

// AddJob schedules j.
func (m *Manager) AddJob(j Job) { m.jobs = append(m.jobs, j) }

// AddPrecondition adds a check that must pass before a repository is initialized and before each backup. The caller
// reports its failure as a problem.
func (m *Manager) AddPrecondition(check func(context.Context) error) {
	m.preconditions = append(m.preconditions, check)
}

// AddListing adds the result of list to Overview.Extra, unless it is nil.
func (m *Manager) AddListing(name string, list func(context.Context) (any, error)) {
	m.listings[name] = list
}

// Settings returns the section pgha.backup that is in effect.
func (m *Manager) Settings() config.Backup { return m.host.Settings().Dynamic.Backup }

// Server describes the local server.
func (m *Manager) Server() Server { return m.opt.Server() }

// Tool returns the configured tool, or nil. The result compares equal until the tool's settings change.
func (m *Manager) Tool() repo.Tool {
	s := m.Settings()
	s = config.Backup{To: s.To, PgBackRest: s.PgBackRest, WALG: s.WALG}
	m.mu.Lock()
	defer m.mu.Unlock()
	if !reflect.DeepEqual(s, m.settings) {
		m.settings, m.tool = s, m.opt.NewTool(s)
	}
	return m.tool
}

func (m *Manager) hasTool() bool { return m.Tool() != nil }

func (m *Manager) checkPreconditions(ctx context.Context) error {
	for _, check := range m.preconditions {
		if err := check(ctx); err != nil {
			return err
		}
	}
	return nil
}

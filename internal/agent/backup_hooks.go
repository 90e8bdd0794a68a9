package agent

import "github.com/pgha/pgha/internal/agent/server"

// SetMayArchive installs postgres.ConfigSpec.MayArchive. It must be called before Run.
func (a *Agent) SetMayArchive(mayArchive func(command string) bool) {
	a.server.SetMayArchive(mayArchive)
}

// Reconfigure schedules a rewrite of PostgreSQL's configuration files. It does not block.
func (a *Agent) Reconfigure() {
	a.facts.With(func(f *server.Facts) { f.InvalidateConfig() })
	a.wake()
}

// SetBackupSource installs the source of replicas and new clusters in a repository. It must be called before Run.
func (a *Agent) SetBackupSource(b server.BackupSource) { a.server.SetBackupSource(b) }

// SetDamageReporter sets the function that reports a damaged clone source. It must be called before Run.
func (a *Agent) SetDamageReporter(report server.DamageReporter) { a.server.SetDamageReporter(report) }

package doctor

import (
	"context"
	"os"
	"path/filepath"
	"time"

	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/base/priority"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs/etcd"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/backup/verify"
	"github.com/pgha/pgha/internal/postgres/tuning"
	"github.com/pgha/pgha/internal/restapi"
)

// Agent is what the doctor examines in addition to feature.Env.
type Agent interface {
	// Fresh returns the agent's state after a new observation of the server.
	Fresh(ctx context.Context) *restapi.State
	// View returns the current input of the failover rules.
	View() *election.View
	// QueryFencer returns an error if the fencer does not respond.
	QueryFencer(ctx context.Context) error
}

// Register adds the route Path. store is nil if the consensus store is not etcd.
func Register(host *feature.Host, backups *backup.Manager, agent Agent, store *etcd.Store) {
	c := host.Settings().Config
	var etcdName string
	var etcdDirs []string
	if c.Pgha.Etcd.Enabled {
		etcdName, etcdDirs = c.Pgha.Etcd.Name, []string{c.Pgha.Etcd.DataDir}
	}
	collector := &Collector{
		Member: c.Name, EmbeddedEtcd: etcdName, OtherStore: store == nil, Connect: host.Connect,
		Status: host.Status,
		Observe: func(ctx context.Context) (*election.View, Fencer) {
			responds := fencerResponds(ctx, agent)
			fencer, view := agent.Fresh(ctx).Fencer, agent.View()
			view.Fencer.Alive = view.Fencer.Alive && responds
			return view, Fencer{
				Priority: fencer.Priority, NetworkFence: fencer.NetFence,
				AgentLowPriority: competesWith(fencer.Postmaster),
			}
		},
		Etcd: func(ctx context.Context) ([]etcd.Diagnosis, error) {
			if store == nil {
				return nil, nil
			}
			return store.Admin().Diagnose(ctx)
		},
		Backups: func(ctx context.Context) Backups {
			return backupFacts(backups.Settings(), backups.Jobs(ctx))
		},
		Volumes:          func() ([]Volume, error) { return MeasureVolumes(c.PostgreSQL.DataDir, etcdDirs...) },
		CertificateFiles: func() map[string]string { return certificateFiles(host.Settings().Config) },
		Tuning:           func() (int64, bool) { return tuning.Memory(), host.Settings().Dynamic.Tune },
		RenewedDir:       filepath.Join(c.Pgha.StateDir, "tls"),
		Root:             os.DirFS("/"), UID: os.Getuid(),
	}
	collector.route().For(account.Operator).Mount(host)
}

// competesWith reports whether a postmaster is running with at least the priority of this process.
func competesWith(postmaster int) bool {
	own, ownErr := priority.NiceOf(0)
	server, err := priority.NiceOf(postmaster)
	return postmaster != 0 && ownErr == nil && err == nil && server <= own
}

// fencerResponds returns when ctx ends, which a request to the fencer does not.
func fencerResponds(ctx context.Context, agent Agent) bool {
	result := make(chan error, 1)
	go func() { result <- agent.QueryFencer(ctx) }()
	select {
	case err := <-result:
		return err == nil
	case <-ctx.Done():
		return false
	}
}

func backupFacts(settings config.Backup, jobs []backup.JobOverview) Backups {
	newest := map[string]time.Time{}
	for _, job := range jobs {
		if job.LastSuccess.After(newest[job.Kind]) {
			newest[job.Kind] = job.LastSuccess
		}
	}
	return Backups{
		Configured: settings.Archives(), VerifyScheduled: settings.Verify != nil && settings.Verify.Schedule.IsSet(),
		LastBackup: newest[backup.Kind], LastVerify: newest[verify.Kind],
	}
}

// certificateFiles omits pgha.tls, whose expiry the agent reports as a current problem.
func certificateFiles(c *config.Config) map[string]string {
	users := c.PostgreSQL.Authentication
	return map[string]string{
		"restapi.certfile": c.RestAPI.CertFile, "restapi.cafile": c.RestAPI.CAFile,
		"ctl.certfile": c.Ctl.CertFile, "ctl.cacert": c.Ctl.CACert,
		"etcd3.cert": c.Etcd3.Cert, "etcd3.cacert": c.Etcd3.CACert,
		"postgresql.authentication.superuser.sslcert":   users.Superuser.SSLCert,
		"postgresql.authentication.replication.sslcert": users.Replication.SSLCert,
		"postgresql.authentication.rewind.sslcert":      users.Rewind.SSLCert,
	}
}

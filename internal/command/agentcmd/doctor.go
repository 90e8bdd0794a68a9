package agentcmd

import (
	"context"
	"os"
	"path/filepath"
	"time"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs/etcd"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/backup/verify"
	"github.com/pgha/pgha/internal/feature/doctor"
	"github.com/pgha/pgha/internal/restapi"
)

// addDoctor serves the facts that pghactl doctor compares.
func (p *parts) addDoctor(backups *backup.Manager, c *config.Config) {
	var etcdName string
	var etcdDirs []string
	if c.Pgha.Etcd.Enabled {
		etcdName, etcdDirs = c.Pgha.Etcd.Name, []string{c.Pgha.Etcd.DataDir}
	}
	collector := &doctor.Collector{
		Member: c.Name, EmbeddedEtcd: etcdName, OtherStore: p.etcd == nil,
		Observe: func(ctx context.Context) (*election.View, doctor.Fencer) {
			responds := p.fencerResponds(ctx)
			fencer, view := p.agent.Fresh(ctx).Fencer, p.agent.View()
			view.Fencer.Alive = view.Fencer.Alive && responds
			return view, doctor.Fencer{Priority: fencer.Priority, NetworkFence: fencer.NetFence}
		},
		Etcd: p.diagnoseEtcd, Connect: p.connectExactly,
		Backups: func(ctx context.Context) doctor.Backups {
			return backupFacts(p.agent.Settings().Dynamic.Backup, backups.Jobs(ctx))
		},
		Volumes:          func() ([]doctor.Volume, error) { return doctor.MeasureVolumes(c.PostgreSQL.DataDir, etcdDirs...) },
		CertificateFiles: func() map[string]string { return certificateFiles(p.agent.Settings().Config) },
		RenewedDir:       filepath.Join(c.Pgha.StateDir, "tls"),
		Root:             os.DirFS("/"), UID: os.Getuid(),
	}
	p.rest.Mount(restapi.Route{Path: doctor.Path, Get: restapi.Admin, Handler: collector})
}

// fencerResponds returns when ctx ends, which a request to the fencer does not.
func (p *parts) fencerResponds(ctx context.Context) bool {
	result := make(chan error, 1)
	go func() { result <- p.agent.QueryFencer(ctx) }()
	select {
	case err := <-result:
		return err == nil
	case <-ctx.Done():
		return false
	}
}

func backupFacts(settings config.Backup, jobs []backup.JobOverview) doctor.Backups {
	newest := map[string]time.Time{}
	for _, job := range jobs {
		if job.LastSuccess.After(newest[job.Kind]) {
			newest[job.Kind] = job.LastSuccess
		}
	}
	return doctor.Backups{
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

// diagnoseEtcd returns no servers if the consensus store is not etcd.
func (p *parts) diagnoseEtcd(ctx context.Context) ([]etcd.Diagnosis, error) {
	if p.etcd == nil {
		return nil, nil
	}
	return p.etcd.Admin().Diagnose(ctx)
}

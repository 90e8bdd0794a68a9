package agentcmd

import (
	"path/filepath"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/diskspace"
	"github.com/pgha/pgha/internal/feature/kube"
	"github.com/pgha/pgha/internal/feature/pooler"
	"github.com/pgha/pgha/internal/feature/rolling"
	"github.com/pgha/pgha/internal/postgres/datadir"
)

// addMaintenance registers the features that restart members or move the leader automatically. It returns the gate
// through which the Kubernetes integration holds back restarts.
func (p *parts) addMaintenance(host *feature.Host, c *config.Config) *rolling.Gate {
	client := p.adminClient(c)
	settings := func() config.Maintenance { return p.agent.Settings().Dynamic.Maintenance }

	guard := &diskspace.Guard{Admin: client, Usage: p.rest.Usage, Disabled: func() bool { return settings().StayOnLowDisk }}
	host.AddService(feature.Service{Name: "disk space of the primary", Run: guard.Run})

	auto := &rolling.Auto{Admin: client, Snapshot: p.agent.StoreSnapshot, Enabled: func() bool { return settings().AutoRestart }}
	if c.Pgha.Kubernetes.RoleLabel != "" {
		auto.Gate = &rolling.Gate{}
	}
	host.AddService(feature.Service{Name: "automatic restart", Run: auto.Run})
	return auto.Gate
}

// newVolumes returns the growth of the local pod's claims.
func (p *parts) newVolumes(api *kube.Client, pod string, env feature.Env, log *zap.Logger) *kube.Volumes {
	return &kube.Volumes{
		API: api, Pod: pod, Problems: env.Problems, Log: log,
		Leader: func() string { return env.Member.State().Leader },
		Space: func(volume string) (size, free int64) {
			// The member's usage report cannot be used: it omits pg_wal if both claims are on one file system.
			path := p.pg.Options().DataDir
			if volume == "wal" {
				path = filepath.Join(path, "pg_wal")
			}
			size, free, _ = datadir.VolumeSpace(path) // zero while there is no data directory
			return size, free
		},
	}
}

// adminClient returns the client with which features administer this member's cluster.
func (p *parts) adminClient(c *config.Config) *admin.Client {
	return admin.New(admin.Options{
		Scope: c.Scope, Namespace: c.Namespace, Store: p.store, Agents: p.peers,
		Checks: admin.Checks{Move: pooler.CheckMove, Config: backup.CheckTool},
	})
}

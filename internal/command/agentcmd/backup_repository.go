package agentcmd

import (
	"context"
	"errors"
	"strings"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/backup/backlog"
	"github.com/pgha/pgha/internal/feature/backup/ownership"
	"github.com/pgha/pgha/internal/feature/backup/reminder"
	"github.com/pgha/pgha/internal/feature/backup/replay"
	"github.com/pgha/pgha/internal/feature/backup/source"
	"github.com/pgha/pgha/internal/feature/backup/verify"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// addRepository registers the features that protect the backup repository and restore from it.
func (p *parts) addRepository(host *feature.Host, backups *backup.Manager, c *config.Config, log *zap.Logger) {
	runner := proc.Runner{Log: log.Named("backup")}
	requestFull := func(reason string) func(context.Context) error {
		return func(ctx context.Context) error {
			if backups.Tool() == nil {
				return nil
			}
			return backups.RequestFull(ctx, reason)
		}
	}
	guard := ownership.New(ownership.Options{
		Scope: c.Scope, Data: p.pg.Data, Runner: runner, Store: p.store, Snapshot: p.agent.StoreSnapshot,
		Standby: func() bool { return p.agent.Settings().Dynamic.StandbyCluster != nil },
		Tool:    backups.Tool, Reconfigure: p.agent.Reconfigure, Adopted: requestFull("the repository was adopted"),
		Settings: backups.Settings,
	})
	guard.Register(host)
	p.agent.SetMayArchive(guard.MayArchive)
	backups.AddGate(guard.MayBackUp)
	backups.Annotations = guard.Annotations

	limiter := &backlog.Limiter{
		Server: postgres.Backlog{Server: p.pg}, Store: p.store, Snapshot: p.agent.StoreSnapshot,
		Reserve:       func(size int64) int64 { return backups.Settings().DropWALBelow.Of(size) },
		RequestBackup: requestFull("unarchived WAL was dropped"),
	}
	host.AddService(feature.Service{Name: "unarchived WAL", Run: limiter.Run})
	p.registry.MustRegister(limiter.Collector())

	p.addBackupReminder(host, backups)

	replayHost := func() replay.Host {
		bin, _, _ := p.pg.StartArgs()
		o := p.pg.Options()
		return replay.Host{
			Runner: runner, Postgres: bin, User: o.Superuser.Username, Database: o.Database,
			Controldata: p.pg.Program("pg_controldata"), Parameters: p.agent.Settings().Effective.Parameters,
		}
	}
	p.addVerification(host, backups, c, replayHost)
	p.agent.SetBackupSource(&source.Source{
		Data: p.pg.Data, Scope: c.Scope, Settings: backups.Settings, Tool: backups.Tool, Host: replayHost,
		DataSource: func() *config.DataSource { return p.agent.Settings().Config.Bootstrap.DataSource },
		Unusable:   p.repositoryUnusable,
	})
}

func (p *parts) addBackupReminder(host *feature.Host, backups *backup.Manager) {
	host.AddService(feature.Service{Name: "backup after recovery", LeaderOnly: true, Run: reminder.Reminder{
		Store: p.store, Snapshot: p.agent.StoreSnapshot, BackupAfter: postgres.Backlog{Server: p.pg}.BackupAfter,
		History: func() (election.History, error) { return p.pg.TimelineHistory(p.agent.State().Server.Timeline) },
		Applies: func() bool {
			id, _ := ownership.Key.In(p.agent.StoreSnapshot())
			command := p.agent.Settings().Effective.Parameters["archive_command"]
			return backups.Tool() == nil && !id.Withheld() && strings.Contains(command, "pgbackrest")
		},
	}.Run})
}

// repositoryUnusable returns an error if the repository's WAL does not lead to the cluster's current state.
func (p *parts) repositoryUnusable() error {
	snapshot := p.agent.StoreSnapshot()
	if id, _ := ownership.Key.In(snapshot); id.Withheld() {
		return errors.New("the repository belongs to another cluster")
	}
	if gap, _ := backlog.Key.In(snapshot); gap.Segments > 0 {
		return errors.New("unarchived WAL was dropped after the last backup")
	}
	return nil
}

func (p *parts) addVerification(host *feature.Host, backups *backup.Manager, c *config.Config, replayHost func() replay.Host) {
	verifier := &verify.Verifier{
		Data: p.pg.Data, Settings: backups.Settings, Tool: backups.Tool, Host: replayHost,
		Position: func() election.LSN {
			s := p.agent.State().Server
			return max(s.Location, s.Replayed)
		},
	}
	verifier.Register(host)
	client := p.adminClient(c)
	backups.AddJob(backup.Job{
		Kind: verify.Kind, OnRequest: true,
		Schedule: func(b config.Backup) config.Schedule {
			if b.Verify == nil {
				return config.Schedule{}
			}
			return b.Verify.Schedule
		},
		Start: func(ctx context.Context) error {
			state, err := client.Load(ctx)
			if err == nil {
				_, err = client.StartOnAnyMember(ctx, state, verify.Kind, nil)
			}
			return err
		},
	})
}

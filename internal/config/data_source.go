package config

import (
	"errors"
	"fmt"

	"github.com/pgha/pgha/internal/base/pgoptions"
)

// RepositoryMethod refers to the repository of pgha.backup. It is the name of a replica method and of the bootstrap
// method for a DataSource, and a value for standby_cluster.restore_command.
const RepositoryMethod = backupPath

const dataSourcePath = "bootstrap.data_source"

// dataSource validates bootstrap.data_source and makes it the bootstrap method.
func (v *validator) dataSource(b *Bootstrap) {
	s := b.DataSource
	if s == nil {
		return
	}
	if b.Method != "initdb" && b.Method != RepositoryMethod {
		v.bad("bootstrap.method", b.Method, "given together with "+dataSourcePath+": keep one")
	}
	b.Method = RepositoryMethod
	var err error
	s.Repository, err = ParseBackup(dataSourcePath+".backup", s.Backup)
	if problems, invalid := errors.AsType[Problems](err); invalid {
		v.found = append(v.found, problems...)
	} else if s.Backup != nil && !s.Repository.Archives() {
		v.bad(dataSourcePath+".backup", "", "expected a location, or a section with to, pgbackrest or wal-g")
	}
	inSection := func(key string) string { return join(dataSourcePath, key) }
	if n := s.Target().count(); n > 1 {
		v.wrong(dataSourcePath,
			fmt.Sprintf("expected at most one recovery target, not %d: set to_time, to_xid, to_lsn or to_name", n))
	} else if p, invalid := errors.AsType[Problem](s.Target().Validate(inSection)); invalid {
		v.found = append(v.found, p)
	}
}

// Target returns the recovery target.
func (s DataSource) Target() RecoveryTarget {
	return RecoveryTarget{
		ToTime: s.ToTime, ToXID: s.ToXID, ToLSN: s.ToLSN, ToName: s.ToName, Backup: s.BackupName,
		ToLatest: s.ToTime+s.ToXID+s.ToLSN+s.ToName == "",
	}
}

// repositoryMethods resolves the references to pgha.backup, and adds it to the default replica methods.
func (m *merger) repositoryMethods(e *EffectivePostgres, local *Config, dyn Dynamic) {
	b, standby := dyn.Backup, dyn.StandbyCluster
	// A restored backup has the source's tablespace locations, whatever this option says.
	relocates := pgoptions.Has(e.BaseBackup, "tablespace-mapping")
	listed := len(firstList(m.local.CreateReplicaMethods, m.dyn.CreateReplicaMethods)) > 0
	fromBackup := b.Archives() && b.Replicas.FromBackup
	if fromBackup && !relocates && !listed {
		e.ReplicaMethods = []ReplicaMethod{{Name: RepositoryMethod}, {Name: BaseBackupMethod}}
	}
	if standby == nil || standby.RestoreCommand != RepositoryMethod {
		return
	}
	if !b.Archives() {
		m.warn("standby_cluster.restore_command", backupPath+" has no repository: set it to the remote cluster's")
	}
	e.RecoveryConf["restore_command"] = b.RestoreCommand(BackupDir(local.Pgha.StateDir), local.Scope,
		local.PostgreSQL.DataDir)
	if len(standby.CreateReplicaMethods) == 0 {
		e.RemoteMethods = []ReplicaMethod{
			{Name: RepositoryMethod, Method: Method{NoLeader: true}},
			{Name: BaseBackupMethod},
		}
	}
}

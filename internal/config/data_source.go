package config

import (
	"errors"
	"regexp"
	"strings"

	"github.com/pgha/pgha/internal/base/pgoptions"
)

// RepositoryMethod refers to the repository of pgha.backup. It is the name of a replica method and of the bootstrap
// method for a DataSource, and a value for standby_cluster.restore_command.
const RepositoryMethod = backupPath

const dataSourcePath = "bootstrap.data_source"

// DataSource is the section bootstrap.data_source, which creates a new cluster from a backup repository.
type DataSource struct {
	// Cluster is the name of the cluster that wrote the repository. Empty means this cluster's name.
	Cluster string `yaml:"cluster"`
	// Backup is the repository as written, in the syntax of pgha.backup. Repository is its parsed form. Without a tool,
	// pgha.backup applies.
	Backup     any    `yaml:"backup"`
	Repository Backup `yaml:"-"`
	BackupName string `yaml:"backup_name"`
	// At most one target is set. None means the end of the archive.
	ToTime string `yaml:"to_time"`
	ToXID  string `yaml:"to_xid"`
	ToLSN  string `yaml:"to_lsn"`
	ToName string `yaml:"to_name"`
	// TakeOverAt names the last WAL segment of a lost cluster that this one replaces. The section then applies only
	// while the archive ends there, and the restored cluster adopts the repository.
	TakeOverAt string `yaml:"take_over_at"`
}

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
	if !regexp.MustCompile(`^([0-9A-F]{24})?$`).MatchString(s.TakeOverAt) {
		v.bad(dataSourcePath+".take_over_at", s.TakeOverAt, "expected the name of a WAL segment, in quotes")
	}
	var err error
	s.Repository, err = ParseBackup(dataSourcePath+".backup", s.Backup)
	if problems, invalid := errors.AsType[Problems](err); invalid {
		v.found = append(v.found, problems...)
	} else if s.Backup != nil && !s.Repository.Archives() {
		v.bad(dataSourcePath+".backup", "", "expected a location, or a section with to, pgbackrest or wal-g")
	}
	if p, invalid := errors.AsType[Problem](s.Target().Validate(func(key string) string { return key })); invalid {
		p.Path = strings.TrimSuffix(dataSourcePath+"."+p.Path, ".")
		p.Want = strings.Replace(p.Want, "exactly one", "at most one", 1)
		p.Want = strings.Replace(p.Want, ", to_name or to_latest", " or to_name", 1)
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

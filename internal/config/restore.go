package config

import (
	"cmp"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgoptions"
)

// RecoveryTarget is the point to which a backup is restored, as the user wrote it. Exactly one of the fields that begin
// with To is set.
type RecoveryTarget struct {
	ToTime   string `json:"to_time,omitempty" yaml:"to_time"`
	ToXID    string `json:"to_xid,omitempty" yaml:"to_xid"`
	ToLSN    string `json:"to_lsn,omitempty" yaml:"to_lsn"`
	ToName   string `json:"to_name,omitempty" yaml:"to_name"`
	ToLatest bool   `json:"to_latest,omitempty" yaml:"to_latest"`
	// Exclusive stops just before the time, transaction or WAL position instead of just after it.
	Exclusive bool `json:"exclusive,omitempty" yaml:"exclusive"`
	// Backup and Timeline override the automatic choice.
	Backup   string `json:"backup,omitempty" yaml:"backup"`
	Timeline uint32 `json:"timeline,omitempty" yaml:"timeline" type:"decimal" range:"0..4294967295"`
}

// Restore is pgha.restore, a point-in-time recovery that runs once per ID. The zero value means none.
type Restore struct {
	ID             string `yaml:"id"`
	RecoveryTarget `yaml:",inline"`
	// Member is the member to restore. If it is empty, pgha chooses one.
	Member string `yaml:"member"`
	// Accept makes the restored member the leader as soon as it reaches the target.
	Accept bool `yaml:"accept" default:"true"`
	// InPlace allows the primary to be overwritten if it is the only registered member.
	InPlace bool `yaml:"in_place"`
}

// maxRestorePoint is the maximum length in bytes of a restore point's name (MAXFNAMELEN - 1).
const maxRestorePoint = 63

// Time returns ToTime, which must have a UTC offset. It returns the zero time if ToTime is empty or invalid.
func (t RecoveryTarget) Time() time.Time {
	text := strings.Replace(strings.TrimSpace(t.ToTime), "T", " ", 1)
	if utc, ok := strings.CutSuffix(t.ToTime, " UTC"); ok {
		text = strings.Replace(utc, "T", " ", 1) + "Z"
	}
	for _, clock := range []string{"2006-01-02 15:04:05", "2006-01-02 15:04"} {
		for _, zone := range []string{"Z07:00", "Z0700", "Z07", " Z07:00", " Z0700", " Z07"} {
			if at, err := time.Parse(clock+zone, text); err == nil {
				return at
			}
		}
	}
	return time.Time{}
}

// LSN returns ToLSN as a byte position. It returns zero if ToLSN is empty or invalid.
func (t RecoveryTarget) LSN() uint64 {
	high, low, _ := strings.Cut(t.ToLSN, "/")
	h, err := strconv.ParseUint(high, 16, 32)
	l, err2 := strconv.ParseUint(low, 16, 32)
	if err != nil || err2 != nil {
		return 0
	}
	return h<<32 | l
}

// count returns the number of targets that are set.
func (t RecoveryTarget) count() (n int) {
	for _, set := range []bool{t.ToTime != "", t.ToXID != "", t.ToLSN != "", t.ToName != "", t.ToLatest} {
		if set {
			n++
		}
	}
	return n
}

// Validate returns a Problem for the first invalid field. name converts a key such as to_time to the form in which the
// user wrote it.
func (t RecoveryTarget) Validate(name func(key string) string) error {
	invalid := func(key, value, want string) error {
		return Problem{Path: name(key), Value: quoteValue(value), Want: want}
	}
	given := t.count()
	// PostgreSQL ignores the epoch in the upper half, and IDs below 3 are reserved.
	xid, err := strconv.ParseUint(cmp.Or(t.ToXID, "3"), 10, 64)
	switch {
	case given != 1:
		return Problem{
			Want: fmt.Sprintf("expected exactly one recovery target, not %d: set %s, %s, %s, %s or %s", given,
				name("to_time"), name("to_xid"), name("to_lsn"), name("to_name"), name("to_latest")),
		}
	case t.ToTime != "" && t.Time().IsZero():
		return invalid("to_time", t.ToTime, "expected a time with a UTC offset, such as 2026-01-05 14:30:00+01")
	case err != nil || uint32(xid) < 3 || strings.HasPrefix(t.ToXID, "0"):
		return invalid("to_xid", t.ToXID, "expected a transaction ID, as returned by pg_current_xact_id()")
	case t.ToLSN != "" && t.LSN() == 0:
		return invalid("to_lsn", t.ToLSN, "expected a WAL position, such as 0/3000148")
	case len(t.ToName) > maxRestorePoint || strings.ContainsAny(t.ToName, "\x00\r\n"):
		return invalid("to_name", t.ToName, "expected the name of a restore point: one line of at most 63 bytes")
	case t.Exclusive && (t.ToLatest || t.ToName != ""):
		return invalid("exclusive", "true", "expected only with a time, a transaction ID or a WAL position")
	}
	return nil
}

// String describes the target in a few words.
func (t RecoveryTarget) String() string {
	before := ""
	if t.Exclusive {
		before = "just before "
	}
	switch {
	case t.ToTime != "":
		return before + t.Time().UTC().Format("2006-01-02 15:04:05.999999 UTC")
	case t.ToXID != "":
		return before + "the commit of transaction " + t.ToXID
	case t.ToLSN != "":
		return before + "WAL position " + t.ToLSN
	case t.ToName != "":
		return "restore point " + strconv.Quote(t.ToName)
	}
	return "the end of the WAL archive"
}

// restore reads pgha.restore. A restore discards data, so any mistake rejects the configuration.
func (r *dynamicReader) restore(path string, v any) Restore {
	section := r.mapping(path, v)
	if len(section) == 0 {
		return Restore{}
	}
	var out Restore
	s, d := bind(path, &out), newStrictDecoder()
	s.setDefaults()
	d.structure(s, fromAny(section))
	r.fatal = append(r.fatal, d.problems...)
	if out.ID == "" {
		r.fatal = append(r.fatal, Problem{
			Path: join(path, "id"),
			Want: "expected a name for this restore; each one runs once",
		})
	}
	if err := out.Validate(func(key string) string { return join(path, key) }); err != nil {
		r.fatal = append(r.fatal, err.(Problem)) //nolint:errorlint // Validate returns no other type
	}
	return out
}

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
		ToTime: s.ToTime, ToXID: s.ToXID, ToLSN: s.ToLSN, ToName: s.ToName, Backup: s.BackupName, Timeline: s.Timeline,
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
	e.RecoveryConf["restore_command"] = b.serverRestoreCommand(local)
	if len(standby.CreateReplicaMethods) == 0 {
		e.RemoteMethods = []ReplicaMethod{
			{Name: RepositoryMethod, Method: Method{NoLeader: true}},
			{Name: BaseBackupMethod},
		}
	}
}

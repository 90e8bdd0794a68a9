package config

import (
	"maps"
	"net/url"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	cron "github.com/netresearch/go-cron"
)

// Backup is the section pgha.backup of the dynamic configuration. At most one of PgBackRest and WALG is set. All
// defaults are filled in, except those that depend on the member. The section never contains a secret.
type Backup struct {
	// To is a directory or bucket URL. It is already expanded into the first repository of PgBackRest.
	To         string         `yaml:"to"`
	PgBackRest *PgBackRest    `yaml:"pgbackrest"`
	WALG       *WALG          `yaml:"wal-g"`
	Logical    *LogicalBackup `yaml:"logical"`
	Verify     *VerifyBackup  `yaml:"verify"`
	// DropWALBelow is the free space of the WAL volume below which unarchived WAL is dropped. The zero value
	// means never, except in a copy whose archiving is suspended.
	DropWALBelow WALReserve     `yaml:"drop_wal_below"`
	Replicas     BackupReplicas `yaml:"replicas"`
	// From selects the member that is backed up and dumped. Empty means BackupFromStandby.
	From string `yaml:"from" values:"standby,primary"`
}

// Values of Backup.From.
const (
	BackupFromStandby = "standby" // or from the primary, if no standby is suitable
	BackupFromPrimary = "primary"
)

// DefaultRetentionDays is how far back the backups and dumps that pgha took reach by default. With a number of backups
// instead, anybody who may request backups could delete all older ones.
const DefaultRetentionDays = 7

// Archives reports whether a tool for physical backups and WAL archiving is configured.
func (b Backup) Archives() bool { return b.PgBackRest != nil || b.WALG != nil }

// Program returns the name of that tool's program, or "".
func (b Backup) Program() string {
	switch {
	case b.PgBackRest != nil:
		return "pgbackrest"
	case b.WALG != nil:
		return "wal-g"
	}
	return ""
}

// PgBackRest configures pgBackRest. Global and Repos have the form that Crunchy Data's operator (PGO) uses.
type PgBackRest struct {
	// Stanza is empty for the default, which StanzaFor derives from the scope.
	Stanza string `yaml:"stanza"`
	// Include is a directory on each member with further *.conf files, typically for secrets. It may be missing.
	Include string `yaml:"include"`
	// Global holds options of pgBackRest under their own names. It includes those that follow from Repos.
	Global map[string]string `yaml:"global"`
	Repos  []PgBackRestRepo  `yaml:"repos"`
}

// PgBackRestRepo is one repository. Exactly one kind of storage is set.
type PgBackRestRepo struct {
	Name      string          `yaml:"name"` // repo1 to repo4
	Schedules BackupSchedules `yaml:"schedules"`
	S3        *S3Storage      `yaml:"s3"`
	GCS       *GCSStorage     `yaml:"gcs"`
	Azure     *AzureStorage   `yaml:"azure"`
	Volume    *VolumeStorage  `yaml:"volume"`
}

// BackupSchedules holds a cron line for each type of backup. An empty line disables that type.
type BackupSchedules struct {
	Full         string `yaml:"full"`
	Differential string `yaml:"differential"`
	Incremental  string `yaml:"incremental"`
}

// S3Storage is a bucket in S3 or a compatible store.
type S3Storage struct {
	Bucket   string `yaml:"bucket"`
	Endpoint string `yaml:"endpoint"`
	Region   string `yaml:"region"`
}

// GCSStorage is a bucket in Google Cloud Storage.
type GCSStorage struct {
	Bucket string `yaml:"bucket"`
}

// AzureStorage is a container in Azure Blob Storage.
type AzureStorage struct {
	Container string `yaml:"container"`
}

// VolumeStorage is a directory that all members share.
type VolumeStorage struct {
	Path string `yaml:"path"`
}

// WALG configures WAL-G.
type WALG struct {
	Schedule Schedule `yaml:",inline"`
	// Keep is the number of full backups to retain. Zero means those that DefaultRetentionDays requires.
	Keep int `yaml:"keep" range:"0.."`
	// Env holds WAL-G's variables, except secrets.
	Env map[string]string `yaml:"env"`
}

// LogicalBackup configures dumps with pg_dump.
type LogicalBackup struct {
	Schedule Schedule `yaml:",inline"`
	// To is an absolute path or a URL with the scheme file, s3, gs or azblob.
	To string `yaml:"to"`
	// Keep is the number of complete dumps to retain. Zero means those that DefaultRetentionDays requires.
	Keep int `yaml:"keep" range:"0.."`
	// Databases is empty for all databases.
	Databases []string `yaml:"databases"`
	Format    string   `yaml:"format" values:"plain,custom" default:"plain"`
}

// Directory returns the destination if it is a directory, and otherwise "".
func (l *LogicalBackup) Directory() string {
	if l == nil {
		return ""
	}
	if u, err := url.Parse(l.To); err == nil && u.Host == "" && filepath.IsAbs(u.Path) { // as pgha-dump reads it
		return filepath.Clean(u.Path)
	}
	return ""
}

// VerifyBackup configures test restores.
type VerifyBackup struct {
	Schedule Schedule `yaml:",inline"`
	// Probe is a query that must return true on the restored server. It may be empty.
	Probe string `yaml:"probe"`
	// Database is where Probe runs. Empty means postgresql.database.
	Database string `yaml:"database"`
	// User is the ordinary role that runs Probe. Empty means the owner of Database.
	User string `yaml:"user"`
}

// BackupReplicas selects between the newest backup and pg_basebackup for a new replica. The backup is used if the WAL
// written since then is below both thresholds.
type BackupReplicas struct {
	FromBackup                    bool `yaml:"from_backup" default:"true"`
	ThresholdMegabytes            int  `yaml:"threshold_megabytes" default:"10240" range:"0.."`
	ThresholdBackupSizePercentage int  `yaml:"threshold_backup_size_percentage" default:"10" range:"0.."`
}

// WALReserve is an amount of free space on the WAL volume: a percentage of its size, or a number of bytes.
type WALReserve struct {
	Never   bool // keep all WAL, even if PostgreSQL then stops
	Percent int
	Bytes   Bytes
}

// Of returns the reserve in bytes for a volume of the given size, or zero for never.
func (r WALReserve) Of(volumeBytes int64) int64 {
	return max(int64(r.Bytes), volumeBytes/100*int64(r.Percent))
}

// Schedule determines when a job runs. At most one field is set, and the zero value means never.
type Schedule struct {
	// Cron is a line with five fields, in UTC unless it begins with CRON_TZ=ZONE.
	Cron string `yaml:"schedule"`
	// Interval is the time between the starts of two runs.
	Interval time.Duration `yaml:"interval"`
}

// IsSet reports whether the schedule ever fires.
func (s Schedule) IsSet() bool { return s != Schedule{} }

// Next returns the first run after the given time. It returns the zero time if there is none.
func (s Schedule) Next(after time.Time) time.Time {
	if s.Interval > 0 {
		return after.Add(s.Interval)
	}
	parsed, err := parseCron(s.Cron)
	if err != nil {
		return time.Time{}
	}
	return parsed.Next(after.UTC()).UTC()
}

// String returns the cron line, or "every" and the interval.
func (s Schedule) String() string {
	if s.Interval > 0 {
		return "every " + s.Interval.String()
	}
	return s.Cron
}

// parseCron follows crontab(5) and Kubernetes: if both the day of the month and the day of the week are restricted,
// either may match.
func parseCron(line string) (cron.Schedule, error) {
	const fields = cron.Minute | cron.Hour | cron.Dom | cron.Month | cron.Dow | cron.Descriptor | cron.DowOrDom
	return cron.MustNewParser(fields).Parse(line)
}

// BackupDir returns the directory for the backup tool's generated configuration, locks and spool files.
func BackupDir(stateDir string) string { return filepath.Join(stateDir, "backup") }

// ArchiveCommand returns the archive_command for the configured tool, or "" if there is none. dir is the member's
// BackupDir.
func (b Backup) ArchiveCommand(dir, scope string) string {
	switch {
	case b.PgBackRest != nil:
		// PostgreSQL archives a new timeline's history first. In the background, it would follow all older segments.
		return "case %f in *.history) export PGBACKREST_ARCHIVE_ASYNC=n;; esac; " + b.PgBackRest.command(dir, scope) +
			" archive-push %p"
	case b.WALG != nil:
		return b.WALG.command() + " wal-push %p"
	}
	return ""
}

// RestoreCommand returns the restore_command for a server that runs in dataDir, or "" if no tool is configured.
func (b Backup) RestoreCommand(dir, scope, dataDir string) string {
	switch {
	case b.PgBackRest != nil:
		// A standby requests a missing file whenever it changes its upstream, and prefetching would delay that.
		return b.PgBackRest.command(dir, scope) + " " + commandWord("--pg1-path="+dataDir) +
			" --no-archive-async archive-get %f %p"
	case b.WALG != nil:
		// A concurrency of 1 turns prefetching off. In pg_wal, prefetched files would disturb pg_rewind. Anywhere else,
		// wal-fetch fails unless it can rename them into pg_wal, which may be on another file system.
		return b.WALG.command("WALG_DOWNLOAD_CONCURRENCY=1") + " wal-fetch %f %p"
	}
	return ""
}

// PrefetchCommand is like Backup.RestoreCommand for a server that replays much WAL. The next files are fetched into
// spool in parallel. The locks are there too, because archiving uses the same one.
func (p PgBackRest) PrefetchCommand(dir, scope, dataDir, spool string) string {
	return strings.Join([]string{
		p.command(dir, scope), commandWord("--pg1-path=" + dataDir), commandWord("--spool-path=" + spool),
		commandWord("--lock-path=" + spool), "--archive-async archive-get %f %p",
	}, " ")
}

func (p PgBackRest) command(dir, scope string) string {
	return "pgbackrest " + commandWord("--config-path="+dir) + " --stanza=" + p.StanzaFor(scope)
}

// Variables returns the environment variables for every call of WAL-G, as NAME=value.
func (w WALG) Variables() []string {
	env := map[string]string{"WALG_PREVENT_WAL_OVERWRITE": "true"}
	maps.Copy(env, w.Env)
	var list []string
	for _, name := range sortedKeys(env) {
		list = append(list, name+"="+env[name])
	}
	return list
}

// command returns the start of a shell command. The overrides, each NAME=value, take precedence over Variables.
func (w WALG) command(overrides ...string) string {
	var b strings.Builder
	for _, variable := range append(w.Variables(), overrides...) {
		name, value, _ := strings.Cut(variable, "=")
		b.WriteString(name + "=" + commandWord(value) + " ")
	}
	return b.String() + "wal-g"
}

var plainShellWord = regexp.MustCompile(`^[A-Za-z0-9_/.:=,@+-]+$`)

// commandWord quotes a word for the shell, and escapes the percent signs that PostgreSQL would expand.
func commandWord(word string) string {
	if plainShellWord.MatchString(word) {
		return word
	}
	return "'" + strings.NewReplacer("'", `'\''`, "%", "%%").Replace(word) + "'"
}

// backup adds the parameters for WAL archiving. The user's restore_command and archive_timeout take precedence.
func (m *merger) backup(e *EffectivePostgres, local *Config, b Backup) {
	if !b.Archives() {
		return
	}
	all := []map[string]string{e.Parameters}
	for _, role := range []ServerRole{RolePrimary, RoleReplica, RoleStandbyLeader} {
		all = append(all, e.byRole[role].Parameters)
	}
	for _, parameters := range all {
		for _, name := range []string{"archive_command", "archive_library", "archive_mode"} {
			if value, given := parameters[name]; given && (name != "archive_mode" || value != "on") {
				m.ignore("postgresql.parameters."+name, backupPath+" controls WAL archiving")
				delete(parameters, name)
			}
		}
	}
	dir := BackupDir(local.Pgha.StateDir)
	e.Parameters["archive_mode"], e.Parameters["archive_command"] = "on", b.ServerArchiveCommand(dir, local.Scope)
	if e.Parameters["archive_timeout"] == "" { // limits the loss if all members are destroyed
		e.Parameters["archive_timeout"] = "60s"
	}
	if _, given := e.RecoveryConf["restore_command"]; !given {
		e.RecoveryConf["restore_command"] = b.serverRestoreCommand(local)
	}
}

// Package repo runs the backup tools, pgBackRest and WAL-G, behind one interface, and derives the recovery window from
// the listing of a repository. It does not decide when a backup runs or who may write to a repository.
package repo

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/base/redact"
	"github.com/pgha/pgha/internal/base/safetext"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/proc"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// ErrNotInstalled means that the tool's program is not in the agent's PATH.
var ErrNotInstalled = errors.New("not installed")

// ErrOtherSystem means that a repository holds the backups of another database system, or of this cluster before a
// major upgrade.
var ErrOtherSystem = errors.New("the repository belongs to another database system")

// ErrUnlistedWAL means that the backups of a repository were listed, but its WAL was not. Listing WAL depends on file
// names that the tools do not document, so taking a backup must not require it.
var ErrUnlistedWAL = errors.New("could not list the archived WAL")

// IgnoreUnlistedWAL returns nil for ErrUnlistedWAL, and err otherwise.
func IgnoreUnlistedWAL(err error) error {
	if errors.Is(err, ErrUnlistedWAL) {
		return nil
	}
	return err
}

// Tool copies backups and WAL to and from repositories. An empty repository name means the first one. A failure of the
// program is an *Error. Only listings have a time limit of their own. The methods are safe for concurrent use.
type Tool interface {
	// Name returns the name of the program.
	Name() string
	// Repos returns the names of the repositories. There is at least one.
	Repos() []string
	// Location identifies where a repository stores this cluster's files. Other settings do not affect it.
	Location(repo string) string
	// Directory returns the path of a repository that is a directory of this host, or "" for other storage.
	Directory(repo string) string
	// Retention identifies the settings that Expire applies.
	Retention() string
	// Prepare checks that the program is installed and writes its configuration. The commands below need it; the other
	// methods call it themselves.
	Prepare() error
	// RestoreCommand returns the restore_command for a server that recovers a backup in dataDir.
	RestoreCommand(dataDir string) string
	// Probe writes and removes small files in each repository, outside the backups. It requires a data directory, which
	// may be that of a standby.
	Probe(ctx context.Context) error
	// Init creates the structure of new repositories. It returns ErrOtherSystem if one
	// belongs to another database system. It requires a running primary.
	Init(ctx context.Context) error
	// Check proves that WAL reaches the repositories. It requires a running primary.
	Check(ctx context.Context) error
	// Backup backs up the running server. The tool takes a full backup if the requested type has nothing to build on.
	Backup(ctx context.Context, o BackupOptions) error
	// ReadBack checks that the tool can load its description of a backup that it has just taken. It does not read the
	// data files. A backup whose description is invalid is no longer listed afterwards, and may be deleted.
	ReadBack(ctx context.Context, b backupapi.Backup) error
	// CanRestore returns an error if Restore would refuse the layout of the directory. It changes nothing, and the
	// server may be running.
	CanRestore(o RestoreOptions) error
	// Restore copies a backup into a directory. It leaves backup_label, but no signal file and no recovery settings.
	Restore(ctx context.Context, o RestoreOptions) error
	// Expire deletes the backups and WAL that the retention no longer requires. Unless the user has set one, it deletes
	// only backups that pgha took. It deletes nothing that is listed while the description of a full backup is
	// unreadable.
	Expire(ctx context.Context, repo string) error
	// Expiring returns what Expire would delete now. It changes nothing.
	Expiring(ctx context.Context, repo string) (Expiry, error)
	// Spared returns the backups that the default retention leaves alone, and with them all WAL. It returns nothing if
	// that retention does not apply.
	Spared(ctx context.Context, repo string) ([]string, error)
	// SetOwner stores o with b, which must be the newest backup. It must not run during a backup to the same repository.
	SetOwner(ctx context.Context, b backupapi.Backup, o Owner) error
	// Backups is like Catalog without the WAL, so its duration does not grow with the archive. With pgBackRest, Segments
	// holds the newest segment, without its time.
	Backups(ctx context.Context, repo string) (Catalog, error)
	// Catalog lists a repository. One that has not been initialized is empty. With ErrUnlistedWAL, the result
	// still has the backups and the identity of the database system. A long archive can take many minutes, so Catalog
	// fails when the listing stalls, and needs no deadline.
	Catalog(ctx context.Context, repo string) (Catalog, error)
}

// Annotator is a Tool that can attach a text to an existing backup.
type Annotator interface {
	// SetNote replaces b.Note with up to 120 KiB of base64. It must not run during a backup to the same repository.
	SetNote(ctx context.Context, b backupapi.Backup, note string) error
}

// Local describes the member on which a tool runs.
type Local struct {
	Scope string
	// Dir holds the generated configuration, locks and spool files. Each configuration needs a directory of its own.
	Dir     string
	DataDir string
	// TLSDir holds the member's certificates, if it has any.
	TLSDir string
	Runner proc.Runner
	// ClientEnv returns the libpq variables for a superuser connection to the local server.
	ClientEnv func(ctx context.Context) ([]string, error)
	// ReadControl reads the pg_control of DataDir. The default is wal.ReadControl.
	ReadControl func(dataDir string) (wal.ControlData, error)
	// Now returns the time at which the default retention ends. The default is time.Now.
	Now func() time.Time
}

// New returns the tool that b configures, or nil if there is none. It performs no I/O.
func New(b config.Backup, l Local) Tool {
	if l.ReadControl == nil {
		l.ReadControl = wal.ReadControl
	}
	if l.Now == nil {
		l.Now = time.Now
	}
	switch {
	case b.PgBackRest != nil:
		return &pgBackRest{program: program{b.Program(), b, l}}
	case b.WALG != nil:
		return &walG{program: program{b.Program(), b, l}}
	default:
		return nil
	}
}

// Progress is the state of a copy, in bytes. Total is zero while it is unknown.
type Progress struct{ Done, Total int64 }

// BackupOptions describes one backup.
type BackupOptions struct {
	Repo string         `json:"repo"`
	Type backupapi.Type `json:"type"`
	// Annotations are stored with the backup.
	Annotations map[string]string `json:"annotations"`
	// Primary must be set if the local server is a standby. It comes from a PrimaryServer.
	Primary *Primary `json:"primary"`
	// AwaitArchive removes the limit on the wait for the WAL of the backup. The caller then has to end a stalled one.
	AwaitArchive bool `json:"await_archive"`
	// NoResume discards the files of an interrupted backup.
	NoResume bool `json:"no_resume"`
	// Progress may be nil. It must not block.
	Progress func(Progress) `json:"-"`
	// OnDamage, which may be nil, receives the tool's message about each local file with a wrong page checksum.
	OnDamage func(message string) `json:"-"`
}

// RestoreOptions describes one restore.
type RestoreOptions struct {
	// Backup comes from a Catalog.
	Backup backupapi.Backup
	// Dir must be missing or empty, unless Delta is set.
	Dir string
	// Delta reuses the files in Dir that match the backup, and deletes all others.
	Delta bool
	// TablespaceDir, if set, receives all tablespaces. Otherwise they are restored to their original locations, which
	// the member's own server may be using.
	TablespaceDir string
	// Limited applies the resource limits of backups to pgBackRest.
	Limited bool
	// Progress may be nil. It must not block.
	Progress func(Progress)
}

// Error is a failure that a tool reported.
type Error struct {
	Tool, Command string
	Code          int    // the tool's exit status, or zero
	Text          string // the tool's message, on one line and without secrets
}

func (e *Error) Error() string { return fmt.Sprintf("%s %s failed: %s", e.Tool, e.Command, e.Text) }

// program holds what the tools have in common.
type program struct {
	name     string
	settings config.Backup
	local    Local
}

func (p program) Name() string { return p.name }

func (p program) RestoreCommand(dataDir string) string {
	return p.settings.RestoreCommand(p.local.Dir, p.local.Scope, dataDir)
}

// fingerprint identifies the options whose names match a pattern.
func fingerprint(options map[string]string, pattern string) string {
	options = maps.Clone(options)
	matches := regexp.MustCompile(pattern).MatchString
	maps.DeleteFunc(options, func(name, _ string) bool { return !matches(name) })
	return fmt.Sprintf("%.6x", sha256.Sum256(fmt.Append(nil, options)))
}

// queryValue runs a query on the local server, and scans its only value.
func (p program) queryValue(ctx context.Context, value any, query string) error {
	env, err := p.local.ClientEnv(ctx)
	if err != nil {
		return err
	}
	keywords := map[string]string{}
	for _, variable := range env {
		key, value, _ := strings.Cut(variable, "=")
		keywords[strings.Replace(strings.ToLower(strings.TrimPrefix(key, "PG")), "database", "dbname", 1)] = value
	}
	config, err := postgres.ParseKeywords(keywords)
	if err != nil {
		return err
	}
	config.RequireAuth = postgres.AnyAuthMethod // ClientEnv has just verified the address
	conn, err := postgres.Connect(ctx, config)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(ctx) }() // does not affect the result
	return conn.QueryRow(ctx, query).Scan(value)
}

// CheckInstalled returns ErrNotInstalled unless a program is in PATH.
func CheckInstalled(name string) error {
	if _, err := exec.LookPath(name); err != nil {
		return fmt.Errorf("%s is %w, or not in the agent's PATH", name, ErrNotInstalled)
	}
	return nil
}

// maxErrorText keeps an error within the limits of an operation's record and of a terminal.
const maxErrorText = 400

// newError returns an *Error. Tools may quote a rejected request, so it removes the secrets in the environment.
func (p program) newError(command string, code int, text string, env []string) *Error {
	for _, variable := range slices.Concat(os.Environ(), env) {
		if name, value, _ := strings.Cut(variable, "="); redact.IsSecretName(name) {
			text = redact.Values(text, []string{value})
		}
	}
	text = safetext.Truncate(strings.Join(strings.Fields(redact.Text(text)), " "), maxErrorText)
	return &Error{Tool: p.name, Command: command, Code: code, Text: text}
}

package setup

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/jsondoc"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/backup/repo"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// ProbeCommand is the argument with which the agent's program runs RunProbe.
const ProbeCommand = "init-probe"

const (
	// backupOptionsFile has the options of pgBackRest that must not be in the cluster's settings, such as credentials.
	// Init creates it, and afterwards only reads it: it is the documented place for the operator's own options.
	backupOptionsFile = "/etc/pgbackrest/conf.d/pgha.conf"
	variablePrefix    = "PGBACKREST_"
	// probeTimeout is less than commandTimeout, so that the probe can remove its files.
	probeTimeout = 90 * time.Second
	// findTimeout is only a last resort. The listing of a long archive takes many minutes, and fails when it stalls.
	findTimeout = 24 * time.Hour

	cipherType, cipherPass = "repo1-cipher-type", "repo1-cipher-pass" //nolint:gosec // names of options
	passphraseVariable     = variablePrefix + "REPO1_CIPHER_PASS"
	passphraseHint         = "for encrypted backups, use --token or export their passphrase as " + passphraseVariable
)

// backupSection returns the keys of pgha.backup that lead to the repositories. It is empty without pgBackRest.
func (c Choices) backupSection() map[string]any {
	section := map[string]any{}
	if c.Backup != "" {
		section["to"] = c.Backup
	}
	if len(c.PgBackRest) > 0 {
		section["pgbackrest"], _ = jsondoc.Parse(c.PgBackRest) // it is valid JSON
	}
	return section
}

func (c Choices) parseBackup() (config.Backup, error) {
	var section any = c.backupSection()
	if len(c.PgBackRest) == 0 && c.Backup == "" {
		return config.Backup{}, nil
	} else if len(c.PgBackRest) == 0 {
		section = c.Backup
	}
	backup, err := config.ParseBackup("--backup", section)
	if err != nil {
		return backup, errhint.With(err,
			"use a directory that all hosts share, or a URL such as s3://bucket/prefix?region=eu-west-1")
	}
	return backup, nil
}

// isRepositoryOption reports whether an option of pgBackRest belongs to a repository, and fits into one line.
func isRepositoryOption(name, value string) bool {
	return regexp.MustCompile(`^repo[1-4]-[a-z0-9-]+$`).MatchString(name) &&
		value != "" && !strings.ContainsFunc(value, unicode.IsControl)
}

func readBackupOptionsFile() (string, error) {
	text, err := readOwnFile(backupOptionsFile)
	if err != nil {
		text, err = readPostgresFile(backupOptionsFile)
	}
	return string(text), err
}

// parseBackupOptions returns the options of the repositories in a configuration file of pgBackRest.
func parseBackupOptions(text string) map[string]string {
	options := map[string]string{}
	for line := range strings.Lines(text) {
		name, value, _ := strings.Cut(line, "=")
		if name, value := strings.TrimSpace(name), strings.TrimSpace(value); isRepositoryOption(name, value) {
			options[name] = value
		}
	}
	return options
}

// takeBackupOptions adds pgBackRest's variables for the repositories to the options from the token.
func (p *plan) takeBackupOptions(environ []string) error {
	tool := p.backup.PgBackRest
	if tool == nil {
		p.BackupOptions = nil
		return p.checkEncryption()
	}
	options := map[string]string{}
	maps.Copy(options, p.BackupOptions)
	// pgBackRest rejects an option that two files set.
	maps.DeleteFunc(options, func(name, _ string) bool { return tool.Global[name] != "" })
	for _, variable := range environ {
		name, value, _ := strings.Cut(variable, "=")
		option := strings.ReplaceAll(strings.ToLower(strings.TrimPrefix(name, variablePrefix)), "_", "-")
		switch {
		case !slices.ContainsFunc(tool.Repos, func(r config.PgBackRestRepo) bool {
			return strings.HasPrefix(name, variablePrefix+strings.ToUpper(r.Name)+"_")
		}):
		case !isRepositoryOption(option, value):
			return errhint.With(fmt.Errorf("%s: expected a single line that is not empty", name),
				"correct or unset the variable")
		case tool.Global[option] != "":
			return errhint.With(fmt.Errorf("%s: --backup already sets this option to %q", name, tool.Global[option]),
				"unset the variable; you can change pgha.backup later with pghactl edit-config")
		default:
			options[option] = value
		}
	}
	// The passphrase does not derive from the token's secret: that can be rotated, but a repository keeps its passphrase.
	if p.flags.EncryptBackups && p.first {
		options[cipherPass] = cmp.Or(options[cipherPass], rand.Text())
	}
	// pgBackRest would ignore a passphrase without a type.
	if options[cipherPass] != "" && tool.Global[cipherType] == "" {
		options[cipherType] = cmp.Or(options[cipherType], "aes-256-cbc")
	}
	p.BackupOptions = options
	return p.checkEncryption()
}

// checkEncryption refuses --encrypt-backups unless the backups are encrypted.
func (p *plan) checkEncryption() error {
	switch {
	case !p.flags.EncryptBackups || p.BackupOptions[cipherPass] != "":
		return nil
	case len(p.backupSection()) == 0:
		return flagError("encrypt-backups", "", "requires --backup", "add a location, such as --backup /mnt/backups")
	}
	return flagError("encrypt-backups", "", "this cluster's repository is not encrypted, and cannot be converted",
		"omit the flag; to move to an encrypted repository, see /usr/share/doc/pgha/docs/how-to/backups.md")
}

// probeRequest is the input of RunProbe. It may contain secrets.
type probeRequest struct {
	Settings        *config.PgBackRest
	Options         map[string]string
	Cluster, BinDir string
	// Find requests the restore point for Target, and writes nothing. Cluster may then be empty.
	Find   bool
	Target config.RecoveryTarget
	// Markers has the value of the cluster's marker for each directory. They must exist, unless First is set. They are
	// then written, if the repository is unused or Restored is set.
	Markers         map[string]string
	First, Restored bool
}

// probeResult is the output of RunProbe. Problem is empty after a success.
type probeResult struct {
	Problem, Hint string
	// SystemID identifies the database system of the cluster's stanza. It is zero if there is no such stanza.
	SystemID uint64
	Found    restorePoint
}

// runProbe completes the request, and serves it in another process, which runs as postgres.
func (p *plan) runProbe(ctx context.Context, r probeRequest) (result probeResult, _ error) {
	r.Settings, r.Options = p.backup.PgBackRest, p.BackupOptions
	r.BinDir = p.BinDir
	timeout := commandTimeout
	if r.Find {
		timeout = findTimeout
	}
	if err := runSelfWithin(ctx, timeout, ProbeCommand, r, &result); err != nil {
		result.Problem, result.Hint = "could not check the location: "+err.Error(), "check that its server responds"
	}
	if result.Problem != "" {
		return result, flagError("backup", p.backup.To, result.Problem, result.Hint)
	}
	return result, nil
}

// checkBackup verifies the access to the repository, and that it has the cluster's files only if that cluster is running
// or is being restored.
func (p *plan) checkBackup(ctx context.Context, progress io.Writer) error {
	if p.backup.PgBackRest == nil {
		return nil
	}
	fmt.Fprintln(progress, "Checking the backup location...")
	result, err := p.runProbe(ctx, probeRequest{
		Cluster: p.Cluster, Markers: p.backupMarkers(ctx), First: p.first, Restored: p.Restored,
	})
	switch used, expected := result.SystemID != 0, p.flags.Join || p.Restored; {
	case err != nil:
		return err
	case expected && !used:
		return flagError("backup", p.backup.To, "this host does not find the cluster's files in the repository",
			"check that all hosts share the same storage there\ncheck pghactl backup list")
	case !expected && used && p.first:
		return flagError("backup", p.backup.To, "the repository already belongs to another cluster named "+p.Cluster,
			"for a new cluster, use another location or --cluster\nif that cluster is lost, add --restore")
	case !expected && used && p.findRunning(ctx, memberURLs(p.Hosts), result.SystemID) == "":
		return flagError("backup", p.backup.To,
			"the repository has the files of cluster "+p.Cluster+", but none of its hosts responds",
			"if they are all lost, add --restore, on the first host first\n"+
				"otherwise start one, and check that this host can reach its port 8008")
	}
	return nil
}

// RunProbe is the main function of the process that tests a backup repository. It must not run as root.
func RunProbe(ctx context.Context, in io.Reader, out io.Writer) error {
	var r probeRequest
	if err := json.NewDecoder(in).Decode(&r); err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "pgha-init-")
	if err != nil {
		return err
	}
	return errors.Join(json.NewEncoder(out).Encode(r.probe(ctx, dir)), os.RemoveAll(dir))
}

// probe lists the repository, and writes and deletes a few files in it. dir is an empty temporary directory.
func (r probeRequest) probe(ctx context.Context, dir string) probeResult {
	hint := "check the URL, and export the credentials, such as "
	switch first := r.Settings.Repos[0]; {
	case first.S3 != nil:
		hint += "PGBACKREST_REPO1_S3_KEY and PGBACKREST_REPO1_S3_KEY_SECRET"
	case first.GCS != nil:
		hint += "PGBACKREST_REPO1_GCS_KEY or PGBACKREST_REPO1_GCS_KEY_TYPE"
	case first.Azure != nil:
		hint += "PGBACKREST_REPO1_AZURE_ACCOUNT and PGBACKREST_REPO1_AZURE_KEY"
	default:
		path := r.Settings.Global[first.Name+"-path"]
		hint = "mount storage that all hosts share there, and run: chown postgres: " + path
		if _, err := os.Stat(path); err != nil { // pgBackRest would create it on the local disk
			return probeResult{Problem: "could not find the directory: " + err.Error(), Hint: hint}
		}
	}
	// As variables, secrets are not written to disk and are removed from errors. By default, requests are retried for a
	// minute.
	options := map[string]string{"io-timeout": "5"}
	maps.Copy(options, r.Options)
	for name, value := range options {
		if err := os.Setenv(variablePrefix+strings.ToUpper(strings.ReplaceAll(name, "-", "_")), value); err != nil {
			return probeResult{Problem: "could not set " + name + ": " + err.Error(), Hint: hint}
		}
	}
	local := repo.Local{
		Scope:   r.Cluster,
		Dir:     dir,
		DataDir: filepath.Join(dir, "data"),
		Runner:  proc.Runner{Log: zap.NewNop()},
	}
	if r.Find {
		return r.find(ctx, local, hint)
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	tool := repo.New(config.Backup{PgBackRest: r.Settings}, local)
	if !r.First {
		if result := r.findMarkers(tool, hint); result.Problem != "" {
			return result
		}
	}
	catalog, err := tool.Backups(ctx, "")
	if err != nil {
		return unreadable(err, hint)
	}
	// pgBackRest writes to a repository only on behalf of a data directory.
	if _, err := run(ctx, filepath.Join(r.BinDir, "initdb"), "--no-sync", "--wal-segsize=1",
		local.DataDir); err != nil {
		return probeResult{
			Problem: "could not create a temporary cluster for the check: " + err.Error(),
			Hint:    "check that initdb works, and that 30 MB are free in " + os.TempDir(),
		}
	}
	if err = tool.Probe(ctx); err == nil && r.First && (catalog.SystemID == 0 || r.Restored) {
		err = r.writeMarkers(tool)
	}
	if err != nil {
		return probeResult{Problem: "could not write to the repository: " + err.Error(), Hint: hint}
	}
	return probeResult{SystemID: catalog.SystemID}
}

// unreadable returns the result for a failed listing. hint is the remedy for a wrong location or wrong credentials.
func unreadable(err error, hint string) probeResult {
	const codeOptionRequired = 37 // a listing does not return the message of this exit status
	switch failure, ok := errors.AsType[*repo.Error](err); {
	case ok && failure.Code == codeOptionRequired:
		return probeResult{Problem: "the credentials or another required option of pgBackRest are missing", Hint: hint}
	case ok && (strings.Contains(failure.Text, "CryptoError") || strings.Contains(failure.Text, "FormatError")):
		return probeResult{
			Problem: "the repository has backups that cannot be read: the passphrase is wrong, missing or not needed",
			Hint:    passphraseHint + "\nfor a new cluster, use another location",
		}
	}
	return probeResult{Problem: "could not read the repository: " + err.Error(), Hint: hint}
}

// restorePoint describes what a repository can restore.
type restorePoint struct {
	Cluster string
	Backup  backupapi.Backup
	// LastSegment is the end of the archive. End is the same, unless a lower timeline was chosen, and Archived is when
	// End was stored.
	LastSegment, End string
	Archived         time.Time
	Saved            *backup.Saved // nil if the repository has no settings
	Warnings         []string
}

// find selects the stanza and the backup for a restore. hint is the remedy for a repository that cannot be read.
func (r probeRequest) find(ctx context.Context, local repo.Local, hint string) probeResult {
	quick, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	names, err := repo.Stanzas(quick, *r.Settings, local)
	switch list := strings.Join(names, ", "); {
	case err != nil:
		return unreadable(err, hint)
	case len(names) == 0:
		return probeResult{Problem: "the repository is empty", Hint: "check the location, and that its storage is mounted"}
	case r.Cluster == "" && len(names) > 1:
		return probeResult{Problem: "the repository has several clusters: " + list, Hint: "choose one with --cluster"}
	case r.Cluster != "" && !slices.Contains(names, r.Settings.StanzaFor(r.Cluster)):
		return probeResult{
			Problem: "the repository has no cluster " + r.Cluster + ", only " + list,
			Hint:    "check the location, and --cluster or the token",
		}
	}
	local.Scope = cmp.Or(r.Cluster, names[0])
	c, err := repo.New(config.Backup{PgBackRest: r.Settings}, local).Catalog(ctx, "")
	if err != nil {
		return unreadable(err, hint)
	}
	if len(c.Backups) == 0 || len(c.Segments) == 0 {
		return probeResult{Problem: "cluster " + local.Scope + " has no complete backup there", Hint: "check the location"}
	}
	wanted := repo.TargetOf(r.Target)
	selection, err := c.Select(wanted, time.Now())
	if target, ok := errors.AsType[*repo.TargetError](err); ok {
		if fork, ok := errors.AsType[*repo.ForkError](err); ok {
			return probeResult{Problem: target.Reason, Hint: fork.Remedy("--timeline ")}
		}
		return probeResult{Problem: target.Reason, Hint: restorablePeriods(c.Window(wanted.Timeline))}
	}
	found := restorePoint{Cluster: local.Scope, Backup: selection.Backup, Warnings: selection.Warnings()}
	found.LastSegment = c.LastSegment()
	found.End, found.Archived = c.OwnedOn(wanted.Timeline).LastArchived()
	saved, err := backup.SavedIn(c)
	if err != nil {
		return probeResult{Problem: err.Error(), Hint: "use the version of pgha that the lost cluster ran, or a newer one"}
	}
	if saved.Settings != nil {
		found.Saved = &saved
	}
	return probeResult{Found: found}
}

func restorablePeriods(w backupapi.Window) string {
	lines := []string{"choose another target, or check that the repository is complete"}
	for _, v := range w.Intervals {
		lines = append(lines, fmt.Sprintf("--to-time can be from %s to %s",
			v.From.Format(time.RFC3339), v.To.Format(time.RFC3339)))
	}
	return strings.Join(lines, "\n")
}

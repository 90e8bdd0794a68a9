package setup

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature/backup/repo"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// ProbeCommand is the argument with which the agent's program runs RunProbe.
const ProbeCommand = "init-probe"

const (
	backupOptionsFile = "/etc/pgbackrest/conf.d/pgha.conf"
	variablePrefix    = "PGBACKREST_"
	// probeTimeout is less than commandTimeout, so that the probe can remove its files.
	probeTimeout = 90 * time.Second
)

func (p *plan) parseBackup() (err error) {
	if p.Backup != "" {
		if p.backup, err = config.ParseBackup("--backup", p.Backup); err != nil {
			return errhint.With(err,
				"use a directory that all hosts share, or a URL such as s3://bucket/prefix?region=eu-west-1")
		}
	}
	return nil
}

// readBackupOptions adds pgBackRest's variables for the repository to the options from the token.
func (p *plan) readBackupOptions(environ []string) error {
	if p.backup.PgBackRest == nil {
		p.BackupOptions = nil
		return p.completeCipher()
	}
	options, global := map[string]string{}, p.backup.PgBackRest.Global
	maps.Copy(options, p.BackupOptions)
	// pgBackRest rejects an option that two files set.
	maps.DeleteFunc(options, func(name, _ string) bool { return global[name] != "" })
	for _, variable := range environ {
		name, value, _ := strings.Cut(variable, "=")
		option := strings.ReplaceAll(strings.ToLower(strings.TrimPrefix(name, variablePrefix)), "_", "-")
		switch {
		case !strings.HasPrefix(name, variablePrefix+"REPO1_"):
		case value == "" || strings.ContainsAny(value, "\r\n"):
			return errhint.With(fmt.Errorf("%s: expected a single line that is not empty", name),
				"correct or unset the variable")
		case global[option] != "":
			return errhint.With(fmt.Errorf("%s: --backup already sets this option to %q", name, global[option]),
				"unset the variable; you can change pgha.backup later with pghactl edit-config")
		default:
			options[option] = value
		}
	}
	p.BackupOptions = options
	return p.completeCipher()
}

func (p *plan) backupOptionsText() string {
	var b strings.Builder
	b.WriteString("# Written by \"pgha-agent init\".\n[global]\n")
	for _, name := range slices.Sorted(maps.Keys(p.BackupOptions)) {
		fmt.Fprintf(&b, "%s=%s\n", name, p.BackupOptions[name])
	}
	return b.String()
}

// probeRequest is the input of RunProbe. It may contain secrets.
type probeRequest struct {
	Settings        *config.PgBackRest
	Options         map[string]string
	Cluster, BinDir string
	// Find requests the restore point for ToTime, and writes nothing. Cluster may then be empty.
	Find   bool
	ToTime time.Time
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
	input, err := json.Marshal(r)
	if err != nil {
		return result, err
	}
	out, err := runWithInput(ctx, bytes.NewReader(input), "/proc/self/exe", ProbeCommand)
	if err == nil {
		err = json.Unmarshal([]byte(out), &result)
	}
	if err != nil {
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
	result, err := p.runProbe(ctx, probeRequest{Cluster: p.Cluster})
	switch used, expected := result.SystemID != 0, p.Join || p.Restore; {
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
	var root, dir syscall.Stat_t
	if len(p.Hosts) > 1 && syscall.Stat("/", &root) == nil && syscall.Stat(p.backup.To, &dir) == nil &&
		root.Dev == dir.Dev {
		fmt.Fprintf(progress, "Warning: %s is on the root file system. Unless this host exports it to the others,\n"+
			"backups are lost together with a host. Mount shared storage there.\n", p.backup.To)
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
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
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
	tool := repo.New(config.Backup{PgBackRest: r.Settings}, local)
	catalog, err := tool.Catalog(ctx, "")
	if repo.IgnoreUnlistedWAL(err) != nil {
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
	if err := tool.Probe(ctx); err != nil {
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

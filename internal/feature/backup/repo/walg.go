package repo

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/lazy"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/postgres/proc"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// walGRepo names WAL-G's only repository.
const walGRepo = "repo1"

// walG passes its settings in the environment. It reports no progress.
type walG struct {
	program
	histories historyCache
}

func (w *walG) Repos() []string { return []string{walGRepo} }

func (w *walG) Location(string) string {
	return fingerprint(w.settings.WALG.Env, "_(PREFIX|ENDPOINT)$")
}

func (w *walG) Directory(string) string {
	dir := cmp.Or(w.settings.WALG.Env["WALG_FILE_PREFIX"], os.Getenv("WALG_FILE_PREFIX"))
	if !filepath.IsAbs(dir) {
		return ""
	}
	return filepath.Clean(dir)
}

func (w *walG) Retention() string { return "keep " + strconv.Itoa(w.settings.WALG.Keep) }

func (w *walG) Prepare() error {
	if err := os.MkdirAll(w.local.Dir, 0o700); err != nil {
		return fmt.Errorf("could not create the working directory of wal-g: %w", err)
	}
	return CheckInstalled(w.name)
}

var walGError = lazy.Regexp(`(?m)^(?:ERROR|FATAL): [\d/]+ [\d:.]+ (.*)`)

// run runs a command and returns its standard output.
func (w *walG) run(ctx context.Context, env []string, args ...string) ([]byte, error) {
	if err := w.Prepare(); err != nil {
		return nil, err
	}
	var out bytes.Buffer
	cmd := proc.Cmd{
		Name: "wal-g", Path: "wal-g", Args: args, Env: append(w.settings.WALG.Variables(), env...), Stdout: &out,
		Limited: args[0] == "backup-push",
	}
	if args[0] == "st" || args[0] == "backup-list" {
		cmd.IdleTimeout = listStallTimeout
	}
	log, err := w.local.Runner.Run(ctx, cmd)
	if exit, ok := errors.AsType[*proc.ExitError](err); ok {
		text := cmp.Or(log[max(0, len(log)-maxErrorText):], exit.Status)
		if all := walGError().FindAllStringSubmatch(log, -1); len(all) > 0 {
			text = all[len(all)-1][1]
		}
		err = w.newError(args[0], 0, text, env)
	}
	return out.Bytes(), err
}

// put creates or replaces an object at the top of the repository.
func (w *walG) put(ctx context.Context, name string, content []byte) error {
	if err := w.Prepare(); err != nil {
		return err
	}
	file := filepath.Join(w.local.Dir, "upload."+rand.Text())
	defer func() { _ = os.Remove(file) }()                     // a leftover file is harmless
	if err := os.WriteFile(file, content, 0o644); err != nil { //nolint:gosec // it has no secret
		return fmt.Errorf("could not create a file to upload: %w", err)
	}
	_, err := w.run(ctx, nil, "st", "put", file, name, "--no-compress", "--no-encrypt", "--force")
	return err
}

func (w *walG) Probe(ctx context.Context) error {
	name := "pgha-probe-" + rand.Text()
	if err := w.put(ctx, name, nil); err != nil {
		return err
	}
	_, _ = w.run(ctx, nil, "st", "rm", name) // archiving works without the permission to delete
	return nil
}

// Init only compares the newest backup with the local server, because WAL-G needs no structure and checks nothing.
func (w *walG) Init(ctx context.Context) error {
	c, err := w.Backups(ctx, "")
	if err != nil || c.SystemID == 0 {
		return err
	}
	control, err := w.local.ReadControl(w.local.DataDir)
	if err == nil && control.SystemID != c.SystemID {
		err = fmt.Errorf("%w: its newest backup is from system %d, but this cluster is %d",
			ErrOtherSystem, c.SystemID, control.SystemID)
	}
	return err
}

// checkTimeout is how long Check waits for a segment.
const checkTimeout = 45 * time.Second

func (w *walG) Check(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	name, err := w.switchWAL(ctx)
	if err != nil {
		return fmt.Errorf("could not switch to a new WAL segment: %w", err)
	}
	for {
		if out, err := w.run(ctx, nil, "st", "ls", "wal_005/"); err != nil || bytes.Contains(out, []byte(" "+name)) {
			return err
		}
		if !wait.Sleep(ctx, time.Second) {
			return fmt.Errorf("WAL segment %s was not archived: %w", name, ctx.Err())
		}
	}
}

// switchWAL completes the current segment and returns its name.
func (w *walG) switchWAL(ctx context.Context) (name string, err error) {
	// The restore point makes sure that the segment is not empty.
	err = w.queryValue(ctx, &name, "SELECT pg_catalog.pg_walfile_name(pg_catalog.pg_switch_wal()) "+
		"FROM pg_catalog.pg_create_restore_point('pgha archive check')")
	return name, err
}

func (w *walG) Backup(ctx context.Context, o BackupOptions) error {
	env, err := w.local.ClientEnv(ctx)
	if err != nil {
		return fmt.Errorf("could not connect to PostgreSQL: %w", err)
	}
	if len(o.Annotations) > 0 {
		data, _ := json.Marshal(o.Annotations) // strings always have a JSON form
		env = append(env, "WALG_SENTINEL_USER_DATA="+string(data))
	}
	_, err = w.run(ctx, env, "backup-push", w.local.DataDir)
	return err
}

// ReadBack returns nil, because Catalog has already made WAL-G load the description of each backup.
func (w *walG) ReadBack(context.Context, backupapi.Backup) error { return nil }

func (w *walG) CanRestore(o RestoreOptions) error {
	if spaces, _ := os.ReadDir(filepath.Join(w.local.DataDir, "pg_tblspc")); len(spaces) > 0 {
		return errors.New("could not restore with wal-g: it would write to the tablespaces that this member uses; " +
			"restore into a new cluster, or use pgBackRest")
	}
	if _, err := os.Readlink(filepath.Join(o.Dir, "pg_wal")); err == nil && o.Delta {
		return fmt.Errorf("could not restore with wal-g: it would not preserve the symbolic link pg_wal in %s; "+
			"restore into a new cluster, or use pgBackRest", o.Dir)
	}
	return nil
}

// Restore empties the directory for a delta restore, because WAL-G cannot reuse files.
func (w *walG) Restore(ctx context.Context, o RestoreOptions) error {
	if err := w.CanRestore(o); err != nil {
		return err
	}
	if err := w.Prepare(); err != nil {
		return err
	}
	if err := os.MkdirAll(o.Dir, 0o700); err != nil {
		return fmt.Errorf("could not create the directory for the restore: %w", err)
	}
	if o.Delta {
		if err := emptyDataDir(o.Dir); err != nil {
			return fmt.Errorf("could not empty the directory for the restore: %w", err)
		}
	}
	if _, err := w.run(ctx, nil, "backup-fetch", o.Dir, o.Backup.Name); err != nil {
		return err
	}
	return removeSignalFiles(o.Dir)
}

// emptyDataDir removes the content of dir. Like pgBackRest, it refuses to do so while a server may be running there.
func emptyDataDir(dir string) error {
	if _, err := os.Stat(filepath.Join(dir, "postmaster.pid")); err == nil {
		return fmt.Errorf("%s contains postmaster.pid", dir)
	} else if !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("could not check whether a server is running: %w", err)
	}
	if err := fsutil.RefuseMounts(dir); err != nil {
		return err
	}
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		err = errors.Join(err, os.RemoveAll(filepath.Join(dir, e.Name())))
	}
	return err
}

func (w *walG) Backups(ctx context.Context, _ string) (Catalog, error) {
	c := Catalog{Repo: walGRepo, SegmentSize: defaultSegmentSize, Histories: map[pgstate.Timeline]History{}}
	if _, err := w.listBackups(ctx, &c); err != nil || len(c.Backups) == 0 {
		return c, err
	}
	return c, w.addLaterAnnotations(ctx, c.Backups)
}

func (w *walG) Catalog(ctx context.Context, _ string) (Catalog, error) {
	start := time.Now()
	c, err := w.Backups(ctx, "")
	if err != nil {
		return c, err
	}
	err = w.listWAL(ctx, &c)
	if err != nil {
		err = fmt.Errorf("%w: %w", ErrUnlistedWAL, err)
	}
	c.sort()
	c.addArchiveStatus(w.local.DataDir, start)
	return c, err
}

// listWAL adds the segments and the history files to c. wal-show would not report when they were archived.
func (w *walG) listWAL(ctx context.Context, c *Catalog) error {
	out, err := w.run(ctx, nil, "st", "ls", "wal_005/")
	if err != nil {
		return err
	}
	// The columns are the type, the size, a time with four fields, and the name with the extension of its compression.
	for line := range strings.Lines(string(out)) {
		fields := strings.Fields(line)
		if len(fields) < 7 || fields[0] != "obj" {
			continue
		}
		archived, err := time.Parse("2006-01-02 15:04:05.999999999 -0700", strings.Join(fields[2:5], " "))
		if err != nil {
			return fmt.Errorf("could not decode the output of wal-g st ls: %w", err)
		}
		archived = archived.UTC().Truncate(clockResolution)
		name := strings.Split(fields[6], ".")
		if tl, err := strconv.ParseUint(name[0], 16, 32); err == nil && len(name) > 1 && name[1] == "history" {
			key := historyKey{c.Repo, pgstate.Timeline(tl), archived.Unix()}
			read := func() ([]byte, error) { return w.fetch(ctx, historyFileName(key.timeline)) }
			if err := w.histories.add(c, key, read); err != nil {
				return err
			}
		} else if len(name) == 1 || len(name) == 2 && name[1] != "partial" {
			c.addSegment(name[0], archived)
		}
	}
	if len(c.Segments) == 0 && len(c.Backups) > 0 {
		return errors.New("there are backups, but wal-g st ls shows no segment in wal_005")
	}
	return nil
}

// fetch returns the content of a small file in the WAL archive.
func (w *walG) fetch(ctx context.Context, name string) ([]byte, error) {
	file := filepath.Join(w.local.Dir, name+"."+rand.Text())
	defer func() { _ = os.Remove(file) }() // a leftover file is harmless
	if _, err := w.run(ctx, nil, "wal-fetch", name, file); err != nil {
		return nil, err
	}
	return os.ReadFile(file)
}

// listBackups adds the backups to c, and takes the identity of the database system from the newest one. It returns
// the names of the backups that are marked as permanent.
func (w *walG) listBackups(ctx context.Context, c *Catalog) (permanent []string, _ error) {
	out, err := w.run(ctx, nil, "backup-list", "--detail", "--json")
	if err != nil || !bytes.HasPrefix(bytes.TrimSpace(out), []byte("[")) { // an empty repository yields no JSON
		return nil, err
	}
	var list []struct {
		Name     string          `json:"backup_name"`
		WALFile  string          `json:"wal_file_name"`
		Start    time.Time       `json:"start_time"`
		Stop     time.Time       `json:"finish_time"`
		Version  int             `json:"pg_version"`
		StartLSN pgstate.LSN     `json:"start_lsn"`
		StopLSN  pgstate.LSN     `json:"finish_lsn"`
		SystemID uint64          `json:"system_identifier"`
		Size     int64           `json:"uncompressed_size"`
		Stored   int64           `json:"compressed_size"`
		UserData json.RawMessage `json:"user_data"`
		Keep     bool            `json:"is_permanent"`
	}
	if err := json.Unmarshal(out, &list); err != nil {
		return nil, fmt.Errorf("could not decode the output of wal-g backup-list: %w", err)
	}
	for _, l := range list {
		b := backupapi.Backup{
			Name: l.Name, Repo: c.Repo, Type: backupapi.Full, Start: l.Start.UTC(), Stop: l.Stop.UTC().Truncate(clockResolution),
			StartLSN: l.StartLSN, StopLSN: l.StopLSN, Size: l.Size, StoredSize: l.Stored,
			SystemID: l.SystemID, Major: l.Version / 10000,
		}
		if l.Keep {
			permanent = append(permanent, l.Name)
		}
		if strings.Contains(l.Name, "_D_") {
			b.Type = backupapi.Incremental
		}
		b.Timeline, _, _ = wal.ParseFileName(l.WALFile, defaultSegmentSize)
		_ = json.Unmarshal(l.UserData, &b.Annotations) // other programs may store any JSON value
		if err := CheckFormat(b.Name, b.Annotations); err != nil {
			return nil, err
		}
		c.Backups, c.SegmentSize = append(c.Backups, b), segmentSizeFor(l.WALFile, l.StartLSN)
	}
	c.sort()
	if len(c.Backups) > 0 {
		newest := c.Backups[len(c.Backups)-1]
		c.SystemID, c.Major = newest.SystemID, newest.Major
	}
	return permanent, nil
}

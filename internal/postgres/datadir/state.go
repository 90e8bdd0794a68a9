package datadir

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/procfs"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// State classifies a data directory by its files.
type State uint8

// Data directory states. Only a Missing or Empty directory may be initialized or cloned into.
const (
	Unknown    State = iota
	Missing          // does not exist
	Empty            // contains only dot files and lost+found
	Cluster          // a complete cluster
	Partial          // an initdb, clone or rewind started but did not finish
	Foreign          // contains files but no cluster
	Unreadable       // exists, but cannot be read
)

func (d State) String() string {
	return [...]string{"unknown", "missing", "empty", "cluster", "partial", "foreign", "unreadable"}[d]
}

// markerFile records an unfinished operation. It is in the state directory, because the contents of the data directory
// get copied, replaced or moved.
const markerFile = "unfinished.json"

// Operation is a change of the data directory that leaves it unusable until it has finished.
type Operation string

// The operations of a Marker.
const (
	OpInit     Operation = "initdb"
	OpClone    Operation = "clone"
	OpRewind   Operation = "rewind"
	OpPreserve Operation = "preserve"
	OpRemove   Operation = "remove"
)

// Marker describes an operation on the data directory that has started but not finished.
type Marker struct {
	Operation Operation `json:"operation"`
	Source    string    `json:"source,omitempty"`
	Started   time.Time `json:"started"`
	DataDir   string    `json:"data_dir"`
	// Redundant is true if the directory contained no unique data when the operation began.
	Redundant bool `json:"redundant,omitempty"`
	// Custom is true if a user-defined command populates the directory. The targets of its symbolic links may be shared
	// with other servers.
	Custom bool `json:"foreign,omitempty"`
	// Label is the unique label in the backup_label file of a clone.
	Label string `json:"label,omitempty"`
	// SystemID identifies the cluster that initdb created. It is zero if initdb did not get that far.
	SystemID uint64 `json:"system_id,omitempty"`
}

// created reports whether the marked initdb created this cluster but was interrupted before its system identifier was
// recorded. The upper 32 bits of a system identifier are its creation time in seconds.
func (m *Marker) created(c wal.ControlData) bool {
	const longest = 60 // seconds between writing the marker and generating the identifier
	after := int64(c.SystemID>>32) - m.Started.Unix()
	return after >= 0 && after <= longest
}

// superseded reports whether the operator has replaced an unfinished bootstrap with a different cluster.
func (m *Marker) superseded(d *Dir) bool {
	if m == nil || m.Operation != OpInit || m.SystemID == 0 {
		return false
	}
	c, err := d.Control()
	return err == nil && c.SystemID != m.SystemID
}

// Unfinished returns the marker of an unfinished operation, or nil if there is none.
func (d *Dir) Unfinished() (*Marker, error) {
	b, err := fsutil.ReadSmall(filepath.Join(d.stateDir, markerFile), fsutil.SmallFileMax)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil //nolint:nilnil // a missing marker is the normal case
	}
	if err != nil {
		return nil, fmt.Errorf("could not access the marker of an unfinished operation: %w", err)
	}
	m := &Marker{}
	if err := json.Unmarshal(b, m); err != nil || m.Operation == "" {
		// The marker is written atomically, so even an unparsable one means that an operation has started.
		m.Operation = "unknown"
	}
	return m, nil
}

// IsLeftover reports whether the data directory contains only the remains of an initdb, clone or removal that pgha did
// not finish. The marker alone does not prove this, because the operator may have restored a backup since. pg_control
// is the last file that a clone writes and the first that a removal deletes.
func (d *Dir) IsLeftover() (bool, error) {
	mark, err := d.Unfinished()
	if err != nil || mark == nil {
		return false, err
	}
	switch _, err := os.Stat(d.Path("global", "pg_control")); {
	case errors.Is(err, fs.ErrNotExist):
		return mark.Operation == OpClone || mark.Operation == OpInit || mark.Operation == OpRemove, nil
	case err != nil:
		return false, err
	}
	switch mark.Operation {
	case OpClone:
		label, err := fsutil.ReadSmall(d.Path("backup_label"), fsutil.SmallFileMax)
		return err == nil && mark.Label != "" && strings.Contains(string(label), mark.Label), nil
	case OpInit:
		c, err := d.Control()
		// The identifier proves nothing for a custom method, since all restores of a backup share it.
		return err == nil && !mark.Custom && (c.SystemID == mark.SystemID || mark.SystemID == 0 && mark.created(c)), nil
	default:
		return false, nil
	}
}

// Begin durably writes the marker. Call it before the first change to the data directory. The operation produces a new
// instance of the data, so Begin resets the data ID first.
func (d *Dir) Begin(m Marker) error {
	if err := d.EnsureDir(d.stateDir); err != nil {
		return fmt.Errorf("could not create the state directory: %w", err)
	}
	m.Started, m.DataDir = time.Now().UTC(), d.path
	if err := d.ResetID(); err != nil {
		return err
	}
	if err := d.RestoreMarker(&m); err != nil || m.Operation != OpClone && m.Operation != OpInit {
		return err
	}
	return d.updateDamage(func(r *Damage) { *r = Damage{} }) // the old pages are never used again
}

// RestoreMarker writes m unchanged. If m is nil, it removes the marker.
func (d *Dir) RestoreMarker(m *Marker) error {
	if m == nil {
		return d.Finish()
	}
	return d.SaveJSON(markerFile, m)
}

// ResetID discards the data ID, so that earlier votes and acknowledgements no longer apply to this data directory.
func (d *Dir) ResetID() error {
	d.idMu.Lock()
	defer d.idMu.Unlock()
	if err := d.dropDataID(); err != nil {
		return fmt.Errorf("could not update data ID: %w", err)
	}
	return nil
}

// Finish removes the marker. The result of the operation must already be durable.
func (d *Dir) Finish() error {
	if err := fsutil.Remove(filepath.Join(d.stateDir, markerFile)); err != nil {
		return fmt.Errorf("could not access the marker of an unfinished operation: %w", err)
	}
	return nil
}

// State classifies the data directory, taking the marker into account. With Unreadable, the error gives the cause.
func (d *Dir) State() (State, error) {
	mark, err := d.Unfinished()
	if err != nil {
		return Unreadable, err
	}
	if err := d.CheckComplete(); err != nil {
		return d.incomplete(mark, err)
	}
	switch {
	case mark == nil:
		return Cluster, nil
	case mark.superseded(d):
		return Cluster, d.Finish()
	}
	return Partial, nil
}

// CheckComplete returns an error if a file or directory that every cluster has is missing.
func (d *Dir) CheckComplete() error {
	for _, needed := range []string{"PG_VERSION", "global/pg_control", "base", "pg_wal"} {
		if _, err := os.Stat(d.Path(needed)); err != nil {
			return err
		}
	}
	return nil
}

// incomplete classifies a directory for which CheckComplete has failed.
func (d *Dir) incomplete(mark *Marker, missing error) (State, error) {
	entries, err := os.ReadDir(d.path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return Missing, nil
	case err != nil:
		return Unreadable, fmt.Errorf("could not access the data directory: %w", err)
	case !hasContent(entries):
		return Empty, nil
	case mark != nil:
		return Partial, nil
	case errors.Is(missing, fs.ErrNotExist):
		return Foreign, nil
	}
	return Unreadable, fmt.Errorf("could not access the data directory: %w", missing)
}

// hasContent reports whether there are entries other than dot files and lost+found.
func hasContent(entries []os.DirEntry) bool {
	return slices.ContainsFunc(entries, func(e os.DirEntry) bool {
		return e.Name() != "lost+found" && !strings.HasPrefix(e.Name(), ".")
	})
}

// MajorVersion returns the PostgreSQL major version of the data, for example 15.
func (d *Dir) MajorVersion() (int, error) { return MajorVersion(d.path) }

// MajorVersion reads PG_VERSION in dir.
func MajorVersion(dir string) (int, error) {
	b, err := os.ReadFile(filepath.Join(dir, "PG_VERSION"))
	if err != nil {
		return 0, fmt.Errorf("could not read PG_VERSION: %w", err)
	}
	v, err := strconv.Atoi(strings.TrimSpace(string(b)))
	if err != nil || v < 10 {
		return 0, fmt.Errorf("invalid PG_VERSION %q: expected a major version of 10 or later", b)
	}
	return v, nil
}

// PrepareEmpty prepares the data directory for initdb or a clone, creating it if necessary. It returns ErrWrongState
// unless the directory is missing or empty.
func (d *Dir) PrepareEmpty() error {
	st, err := d.State()
	if err != nil {
		return err
	}
	if st != Missing && st != Empty {
		return fmt.Errorf("%w: %s is not empty (state: %s): move its contents elsewhere", ErrWrongState, d.path, st)
	}
	err = d.RestoreAttributes()
	first := errors.Is(err, fs.ErrNotExist) // there was no previous data directory
	if err != nil && !first {
		return fmt.Errorf("could not access the data directory: %w", err)
	}
	d.createdDir = first && st == Missing
	err = d.EnsureDir(d.path)
	if err == nil {
		err = d.saveDotFiles() // pg_basebackup and initdb count dot files as content
	}
	var entries []os.DirEntry
	if err == nil {
		entries, err = os.ReadDir(d.path)
	}
	if err != nil {
		return fmt.Errorf("could not access the data directory: %w", err)
	}
	if len(entries) != 0 {
		return d.notEmpty(entries[0].Name())
	}
	if d.owner != nil {
		return os.Chown(d.path, int(d.owner.Uid), int(d.owner.Gid))
	}
	return nil
}

func (d *Dir) notEmpty(entry string) error {
	return fmt.Errorf("%w: %s contains %q, but pg_basebackup and initdb require an empty directory: set "+
		"postgresql.data_dir to a subdirectory", ErrWrongState, d.path, entry)
}

// CheckUsable returns the error of PrepareEmpty for a directory that has no cluster and cannot get one. It changes
// nothing.
func (d *Dir) CheckUsable() error {
	mark, err := d.Unfinished()
	missing := d.CheckComplete()
	if err != nil || mark != nil || missing == nil {
		return err
	}
	if state, err := d.incomplete(nil, missing); err != nil || state == Missing {
		return err
	}
	entries, err := os.ReadDir(d.path)
	for _, e := range entries {
		if !strings.HasPrefix(e.Name(), ".") {
			return d.notEmpty(e.Name())
		}
	}
	return err
}

// RequireStopped fails if postmaster.pid refers to a running server process. The caller is responsible for stopping the
// server; this is a second line of defense.
func (d *Dir) RequireStopped() error {
	pm, err := d.ReadPIDFile()
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, errNoPID) && d.pidFileIsStale() {
		return nil
	}
	if err != nil {
		return err
	}
	if d.usesDataDir(pm.PID) {
		return fmt.Errorf("%w: PostgreSQL is still running (PID %d in postmaster.pid)", ErrWrongState, pm.PID)
	}
	return nil
}

// Existing data is often close to the configured path: at the root of the volume (a different image), in a subdirectory
// (a script), or in the directory of the previous major version. pgha must not initialize an empty cluster next to it.

// DescribeConflict explains why the data directory must not be populated, and how to fix the configuration. It returns
// "" if there is no conflict. Set clone if the directory would be cloned from a running cluster: that cluster may have
// been upgraded, so data of an earlier major version is then not a conflict.
func (d *Dir) DescribeConflict(clone bool) string {
	st, err := d.State()
	if err != nil {
		return ""
	}
	dir := d.path
	const setting = "postgresql.data_dir"
	if st == Foreign {
		for _, below := range []string{"*", "*/*"} {
			if at, major := clusterAt(filepath.Join(dir, below)); at != "" {
				return fmt.Sprintf("%s: %s is not a data directory, but %s is (PostgreSQL %s): point data_dir at it",
					setting, dir, at, major)
			}
		}
		return fmt.Sprintf("%s: %s is not empty (%s) and is not a complete data directory: move the files or choose "+
			"a different directory", setting, dir, sampleNames(dir))
	}
	if st != Missing && st != Empty {
		return ""
	}
	for above := filepath.Dir(dir); above != "/"; above = filepath.Dir(above) {
		if at, major := clusterAt(above); at != "" {
			return fmt.Sprintf("%s: %s is empty, but its parent %s is a PostgreSQL %s data directory: point "+
				"data_dir at it, or move it", setting, dir, at, major)
		}
	}
	if clone {
		return ""
	}
	parts := strings.Split(dir, "/")
	for i, part := range parts {
		if _, err := strconv.Atoi(part); err != nil {
			continue
		}
		parts[i] = "[0-9]*"
		if at, major := clusterAt(strings.Join(parts, "/")); strings.Contains(at+"/", "/"+major+"/") && !inUse(at) {
			return fmt.Sprintf("%s: %s is empty, but %s is a PostgreSQL %s data directory: run pg_upgrade, point "+
				"data_dir at it, or move it", setting, dir, at, major)
		}
		parts[i] = part
	}
	return ""
}

// clusterAt returns the first directory matching pattern that contains a cluster, and its major version.
func clusterAt(pattern string) (dir, major string) {
	found, _ := filepath.Glob(filepath.Join(pattern, "global", "pg_control"))
	for _, control := range found {
		dir := filepath.Dir(filepath.Dir(control))
		if b, err := fsutil.ReadSmall(filepath.Join(dir, "PG_VERSION"), fsutil.SmallFileMax); err == nil {
			return dir, strings.TrimSpace(string(b))
		}
	}
	return "", ""
}

// inUse reports whether a server is running on dir, in which case the directory has a separate purpose.
func inUse(dir string) bool {
	pm, _ := ReadPIDFile(dir)
	status, _ := procfs.StatusOf(pm.PID)
	return strings.HasPrefix(status.Name, "postgres")
}

func sampleNames(dir string) string {
	entries, _ := os.ReadDir(dir)
	var names []string
	for _, e := range entries {
		if hasContent([]os.DirEntry{e}) {
			names = append(names, strconv.Quote(e.Name()))
		}
	}
	if len(names) > 3 {
		names = append(names[:3], "…")
	}
	return strings.Join(names, ", ")
}

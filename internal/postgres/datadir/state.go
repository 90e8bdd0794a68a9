package datadir

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/postgres/fsutil"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// DataDirState says what the data directory is, from its files alone.
type State uint8

// The states of a data directory. Only a missing or an empty one may be filled.
const (
	Unknown    State = iota
	Missing          // does not exist
	Empty            // holds nothing but dot files and lost+found
	Cluster          // a complete cluster
	Partial          // an initdb, clone or rewind began here and did not finish
	Foreign          // files that are no cluster
	Unreadable       // exists, but cannot be read
)

func (d State) String() string {
	return [...]string{"unknown", "missing", "empty", "cluster", "partial", "foreign", "unreadable"}[d]
}

// markFile is where an unfinished operation leaves its mark: in the state directory, because
// whatever lies in the data directory is copied, replaced or moved.
const markFile = "unfinished.json"

// Mark describes an operation that changes the data directory and has not finished.
type Marker struct {
	Operation string    `json:"operation"` // initdb, clone, rewind, move aside or remove
	Source    string    `json:"source,omitempty"`
	Started   time.Time `json:"started"`
	DataDir   string    `json:"data_dir"`
	// Spare: the directory held nothing that is not elsewhere, too, when the operation began.
	Spare bool `json:"spare,omitempty"`
	// Foreign: a command of the user's fills the directory. Where its links lead may be in use by somebody else.
	Foreign bool `json:"foreign,omitempty"`
	// Label is what the backup_label of a clone says, a name that no other copy has.
	Label string `json:"label,omitempty"`
	// SystemID is that of the cluster that an initdb has made; zero: it did not get so far.
	SystemID uint64 `json:"system_id,omitempty"`
}

// madeBy says that a system was made by the initdb that the mark speaks of, which died before it could say so: the upper
// half of a system identifier is the second in which it was made.
func (m *Marker) madeBy(c wal.ControlData) bool {
	const longest = 60 // from the mark to the identifier, in seconds
	after := int64(c.SystemID>>32) - m.Started.Unix()
	return after >= 0 && after <= longest
}

// foreign says that the directory holds another cluster than the one that a bootstrap of ours left unfinished:
// somebody has made it since, by hand.
func (m *Marker) foreign(d *Dir) bool {
	if m == nil || m.Operation != "initdb" || m.SystemID == 0 {
		return false
	}
	c, err := d.Control()
	return err == nil && c.SystemID != m.SystemID
}

// Unfinished returns the mark of an operation that began and did not finish; nil if there is none.
func (d *Dir) Unfinished() (*Marker, error) {
	b, err := fsutil.ReadSmall(filepath.Join(d.stateDir, markFile), fsutil.SmallFileMax)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil //nolint:nilnil // no mark is the normal case
	}
	if err != nil {
		return nil, fmt.Errorf("mark of an unfinished operation: %w", err)
	}
	m := &Marker{}
	if err := json.Unmarshal(b, m); err != nil || m.Operation == "" {
		// The mark is written whole or not at all. Whatever this is, it says that something began.
		m.Operation = "unknown"
	}
	return m, nil
}

// Leftover says that the data directory holds nothing but what an initdb, a clone or a removal of our own
// left half done. The mark alone is no proof: somebody may have restored a backup there since. A pg_control
// is the last file that a clone gets and the first one that a removal takes.
func (d *Dir) IsLeftover() (bool, error) {
	mark, err := d.Unfinished()
	if err != nil || mark == nil {
		return false, err
	}
	switch _, err := os.Stat(d.Path("global", "pg_control")); {
	case errors.Is(err, fs.ErrNotExist):
		return mark.Operation == "clone" || mark.Operation == "initdb" || mark.Operation == "remove", nil
	case err != nil:
		return false, err
	}
	switch mark.Operation {
	case "clone":
		label, err := fsutil.ReadSmall(d.Path("backup_label"), fsutil.SmallFileMax)
		return err == nil && mark.Label != "" && strings.Contains(string(label), mark.Label), nil
	case "initdb":
		c, err := d.Control()
		// Of a restored cluster many copies may have the same identifier.
		return err == nil && !mark.Foreign && (c.SystemID == mark.SystemID || mark.SystemID == 0 && mark.madeBy(c)), nil
	}
	return false, nil
}

// begin puts the mark down, durably, before the first byte of the data directory changes. Whatever
// comes out of it is another copy of the data, so the identity goes first.
func (d *Dir) Begin(m Marker) error {
	if err := d.EnsureDir(d.stateDir); err != nil {
		return fmt.Errorf("state directory: %w", err)
	}
	m.Started, m.DataDir = time.Now().UTC(), d.path
	if err := d.ResetID(); err != nil {
		return err
	}
	return d.RestoreMarker(&m)
}

// restoreMark writes a mark as it is; nil takes away what is there.
func (d *Dir) RestoreMarker(m *Marker) error {
	if m == nil {
		return d.Finish()
	}
	return d.SaveJSON(markFile, m)
}

// DisownData makes this copy of the data another one, which nobody has counted on yet.
func (d *Dir) ResetID() error {
	d.idMu.Lock()
	defer d.idMu.Unlock()
	if err := d.dropDataID(); err != nil {
		return fmt.Errorf("data identity: %w", err)
	}
	return nil
}

// finish takes the mark away. What the operation made must be durable before.
func (d *Dir) Finish() error {
	if err := fsutil.Remove(filepath.Join(d.stateDir, markFile)); err != nil {
		return fmt.Errorf("mark of an unfinished operation: %w", err)
	}
	return nil
}

// DataDir looks at the data directory and at the marks of unfinished operations. With
// DataUnreadable, and only then, it also returns an error, which says why.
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
	case mark.foreign(d):
		return Cluster, d.Finish()
	}
	return Partial, nil
}

// missingFile looks for what every cluster has.
func (d *Dir) CheckComplete() error {
	for _, needed := range []string{"PG_VERSION", "global/pg_control", "base", "pg_wal"} {
		if _, err := os.Stat(d.Path(needed)); err != nil {
			return err
		}
	}
	return nil
}

// incomplete says what a directory is in which something is missing, or could not be looked at.
func (d *Dir) incomplete(mark *Marker, missing error) (State, error) {
	entries, err := os.ReadDir(d.path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return Missing, nil
	case err != nil:
		return Unreadable, fmt.Errorf("data directory: %w", err)
	case !holdsAnything(entries):
		return Empty, nil
	case mark != nil:
		return Partial, nil
	case errors.Is(missing, fs.ErrNotExist):
		return Foreign, nil
	}
	return Unreadable, fmt.Errorf("data directory: %w", missing)
}

// holdsAnything says whether there is more than what an empty file system comes with.
func holdsAnything(entries []os.DirEntry) bool {
	for _, e := range entries {
		if e.Name() != "lost+found" && !strings.HasPrefix(e.Name(), ".") {
			return true
		}
	}
	return false
}

// MajorVersion is the version of the data, as 15.
func (d *Dir) MajorVersion() (int, error) { return MajorVersion(d.path) }

// majorIn reads PG_VERSION.
func MajorVersion(dir string) (int, error) {
	b, err := os.ReadFile(filepath.Join(dir, "PG_VERSION"))
	if err != nil {
		return 0, fmt.Errorf("PG_VERSION: %w", err)
	}
	v, err := strconv.Atoi(strings.TrimSpace(string(b)))
	if err != nil || v < 10 {
		return 0, fmt.Errorf("PG_VERSION: %q: want a major version from 10 on", b)
	}
	return v, nil
}

// requireFillable refuses unless the data directory may be filled by initdb or a clone, and
// makes it if it is missing.
func (d *Dir) PrepareEmpty() error {
	st, err := d.State()
	if err != nil {
		return err
	}
	if st != Missing && st != Empty {
		return fmt.Errorf("%w: %s is %s: move it aside first", ErrWrongState, d.path, st)
	}
	err = d.RestoreAttributes()
	first := errors.Is(err, fs.ErrNotExist) // there was none before
	if err != nil && !first {
		return fmt.Errorf("data directory: %w", err)
	}
	d.madeDir = first && st == Missing
	err = d.EnsureDir(d.path)
	if err == nil {
		err = d.takeDots() // pg_basebackup and initdb count dot files as content
	}
	var entries []os.DirEntry
	if err == nil {
		entries, err = os.ReadDir(d.path)
	}
	if err != nil {
		return fmt.Errorf("data directory: %w", err)
	}
	if len(entries) != 0 {
		return fmt.Errorf("%w: %s holds %q, which pg_basebackup and initdb refuse: use a directory below it", ErrWrongState, d.path, entries[0].Name())
	}
	if d.owner != nil {
		return os.Chown(d.path, int(d.owner.Uid), int(d.owner.Gid))
	}
	return nil
}

// requireStopped refuses while postmaster.pid names a living process. The caller stops the
// server; this is the second look.
func (d *Dir) RequireStopped() error {
	pm, err := d.ReadPIDFile()
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, errNoPID) && d.oldPostmasterFile() {
		return nil
	}
	if err != nil {
		return err
	}
	if d.holdsDataDir(pm.PID) {
		return fmt.Errorf("%w: process %d in postmaster.pid is alive", ErrWrongState, pm.PID)
	}
	return nil
}

// Data that somebody has, one directory away from where it is looked for: another image had it at the top of the volume, a script
// in a directory below, the version before in a directory of its own. An empty cluster must not appear beside it.

// OldData says what is in the way of filling the data directory, and which setting takes it up; empty: nothing. copied: it would be a
// copy of a running cluster, and after an upgrade of that one the version before may stay where it was.
func (d *Dir) DescribeConflict(copied bool) string {
	st, err := d.State()
	if err != nil {
		return ""
	}
	dir := d.path
	const setting = "postgresql.data_dir"
	if st == Foreign {
		for _, below := range []string{"*", "*/*"} {
			if at, major := clusterAt(filepath.Join(dir, below)); at != "" {
				return fmt.Sprintf("%s: %s is no cluster, but %s is one, of PostgreSQL %s: name that to take it up", setting, dir, at, major)
			}
		}
		return fmt.Sprintf("%s: %s holds %s and no complete cluster: move that away, or name another directory", setting, dir, someNames(dir))
	}
	if st != Missing && st != Empty {
		return ""
	}
	for above := filepath.Dir(dir); above != "/"; above = filepath.Dir(above) {
		if at, major := clusterAt(above); at != "" {
			return fmt.Sprintf("%s: %s is empty, but %s above it is a cluster of PostgreSQL %s: name that to take it up, or move it away", setting, dir, at, major)
		}
	}
	if copied {
		return ""
	}
	parts := strings.Split(dir, "/")
	for i, part := range parts {
		if _, err := strconv.Atoi(part); err != nil {
			continue
		}
		parts[i] = "[0-9]*"
		if at, major := clusterAt(strings.Join(parts, "/")); strings.Contains(at+"/", "/"+major+"/") && !serves(at) {
			return fmt.Sprintf("%s: %s is empty, but %s is a cluster of PostgreSQL %s: upgrade it, name it to take it up, or move it away", setting, dir, at, major)
		}
		parts[i] = part
	}
	return ""
}

// clusterAt finds the first directory of a pattern that holds a cluster, and its major version.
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

// serves says that a server runs on a directory: then somebody has a use for it there.
func serves(dir string) bool {
	b, err := fsutil.ReadSmall(filepath.Join(dir, "postmaster.pid"), fsutil.SmallFileMax)
	if err != nil {
		return false
	}
	pid, _, _ := strings.Cut(string(b), "\n")
	name, err := fsutil.ReadSmall(filepath.Join("/proc", strings.TrimSpace(pid), "comm"), fsutil.SmallFileMax)
	return err == nil && strings.HasPrefix(string(name), "postgres")
}

func someNames(dir string) string {
	entries, _ := os.ReadDir(dir)
	var names []string
	for _, e := range entries {
		if holdsAnything([]os.DirEntry{e}) {
			names = append(names, strconv.Quote(e.Name()))
		}
	}
	if len(names) > 3 {
		names = append(names[:3], "…")
	}
	return strings.Join(names, ", ")
}

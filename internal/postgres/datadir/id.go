package datadir

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// A data ID identifies one instance of a data directory. A vote or an acknowledgement is valid only for the instance
// that gave it, because a directory that was cloned, rewound, restored or reinitialized may contain less WAL than its
// predecessor under the same member name (docs/development/proofs.md, hazard 9).
//
// The ID is stored in the state directory, which base backups do not include. It remains valid only while all of the
// following hold:
//   - The data directory contains an ID file with the same ID.
//   - That file has its original inode and birth time, so it is not a duplicate.
//   - The data directory is on the same disk.
//   - The last checkpoint has not moved backward, as it would after reverting to a snapshot.

const (
	// IDFile is the name of the ID file in the data directory.
	IDFile = "pgha.data_id"

	dataIDFile = "data_id.json"   // in the state directory
	sysBlock   = "/sys/dev/block" // block devices by number
)

// idRecord is the content of dataIDFile.
type idRecord struct {
	ID     string    `json:"id"`
	Marker fileBirth `json:"marker"`
	Disk   string    `json:"disk,omitempty"`
	// Checkpoint is the highest checkpoint LSN seen in pg_control.
	Checkpoint pgstate.LSN `json:"checkpoint"`
}

// fileBirth distinguishes a file from its duplicates. It omits device numbers, which can change on reboot.
type fileBirth struct {
	Inode uint64 `json:"inode"`
	Birth int64  `json:"birth"` // Unix time in nanoseconds; 0 if the file system does not record it
}

// ID returns the data ID, creating a random one if necessary. The ID survives restarts of the agent, the server and the
// host. It changes after a clone, a rewind or a move, and when the data is replaced externally. ID returns
// ErrWrongState unless the directory is a complete cluster.
func (d *Dir) ID() (string, error) { return d.CachedID(0) }

// CachedID is like ID, but skips the checks whose results cannot change while the given postmaster process runs, which
// keeps an idle agent cheap. Pass zero if no postmaster is running.
//
// A running server has a complete data directory and uses it as its working directory, so neither the file system nor
// the files can be swapped. Changes made by this package are not missed, because they first drop the ID, including the
// cached one.
func (d *Dir) CachedID(postmaster int) (string, error) {
	d.idMu.Lock()
	defer d.idMu.Unlock()
	if postmaster == 0 || postmaster != d.idDisk.postmaster {
		d.idDisk, d.idKnown = diskCache{}, idRecord{}
	}
	if d.idKnown.ID == "" {
		if err := d.requireCluster(postmaster); err != nil {
			return "", fmt.Errorf("could not update data ID: %w", err)
		}
	}
	c, err := d.Control()
	if err != nil {
		return "", fmt.Errorf("could not update data ID: %w", err)
	}
	known, reason := d.idKnown, ""
	if known.ID == "" || c.Checkpoint < known.Checkpoint {
		known, reason = d.loadID(c)
	}
	d.idDisk.postmaster = postmaster
	if reason != "" {
		return d.createID(c, reason)
	}
	if c.Checkpoint != known.Checkpoint {
		known.Checkpoint = c.Checkpoint
		if err := d.SaveJSON(dataIDFile, known); err != nil {
			return "", fmt.Errorf("could not update data ID: %w", err)
		}
	}
	if postmaster != 0 {
		d.idKnown = known
	}
	return known.ID, nil
}

// requireCluster fails unless the directory is a complete cluster with no operation in progress.
func (d *Dir) requireCluster(postmaster int) error {
	if postmaster != 0 && d.idDisk.postmaster == postmaster {
		mark, err := d.Unfinished()
		if err == nil && mark != nil {
			err = fmt.Errorf("%w: its state is %s", ErrWrongState, Partial)
		}
		return err
	}
	st, err := d.State()
	if err == nil && st != Cluster {
		err = fmt.Errorf("%w: its state is %s", ErrWrongState, st)
	}
	return err
}

// diskCache caches the name of a disk for the lifetime of the postmaster, which keeps its file system mounted.
type diskCache struct {
	postmaster   int
	major, minor uint32
	name         string
	known        bool
}

func (k *diskCache) of(major, minor uint32) string {
	if !k.known || k.major != major || k.minor != minor {
		k.major = major
		k.minor = minor
		k.name = diskName(sysBlock, major, minor)
		k.known = true
	}
	return k.name
}

// loadID reads the stored ID. If the ID is not valid for the data directory, loadID returns the reason. An ID that
// cannot be verified counts as invalid.
func (d *Dir) loadID(c wal.ControlData) (id idRecord, reason string) {
	err := d.LoadJSON(dataIDFile, &id)
	if errors.Is(err, fs.ErrNotExist) {
		return id, "no previous ID"
	}
	if err != nil || id.ID == "" {
		return id, "previous ID is unreadable"
	}
	text, err := fsutil.ReadSmall(d.Path(IDFile), fsutil.SmallFileMax)
	if err != nil {
		return id, "data directory has no ID file"
	}
	if strings.TrimSpace(string(text)) != id.ID {
		return id, "ID file belongs to a different data directory"
	}
	birth, disk, err := d.statIDFile()
	switch {
	case err != nil:
		return id, "could not stat the ID file"
	case birth != id.Marker:
		return id, "ID file was copied or restored"
	case disk != id.Disk:
		return id, "data directory is on a different disk"
	case c.Checkpoint < id.Checkpoint:
		return id, fmt.Sprintf("last checkpoint moved backward from %s to %s", id.Checkpoint, c.Checkpoint)
	}
	return id, ""
}

// createID generates and stores a new ID. After a crash between the writes, the record does not match the ID file, so
// the next call generates a new ID again.
func (d *Dir) createID(c wal.ControlData, reason string) (string, error) {
	id := idRecord{ID: rand.Text(), Checkpoint: c.Checkpoint}
	err := fsutil.Sequence(
		func() error { return d.EnsureDir(d.stateDir) },
		d.dropDataID,
		func() error { return d.WriteFile(d.Path(IDFile), []byte(id.ID+"\n"), d.FileMode()) },
		func() (err error) { id.Marker, id.Disk, err = d.statIDFile(); return err },
		func() error { return d.SaveJSON(dataIDFile, id) },
	)
	if err != nil {
		return "", fmt.Errorf("could not update data ID: %w", err)
	}
	d.log.Debug("assigned a new data ID", zap.String("data_id", id.ID), zap.String("reason", reason))
	return id.ID, nil
}

// dropDataID durably removes the ID. Every operation that replaces data calls it before its first write.
func (d *Dir) dropDataID() error {
	d.idKnown = idRecord{}
	return fsutil.Remove(filepath.Join(d.stateDir, dataIDFile))
}

// statIDFile returns the identity of the ID file and the name of the disk that contains it.
func (d *Dir) statIDFile() (fileBirth, string, error) {
	path := d.Path(IDFile)
	var st unix.Statx_t
	if err := unix.Statx(unix.AT_FDCWD, path, 0, unix.STATX_INO|unix.STATX_BTIME, &st); err != nil {
		return fileBirth{}, "", fmt.Errorf("%s: %w", path, err)
	}
	out := fileBirth{Inode: st.Ino}
	if st.Mask&unix.STATX_BTIME != 0 {
		out.Birth = st.Btime.Sec*1e9 + int64(st.Btime.Nsec)
	}
	return out, d.idDisk.of(st.Dev_major, st.Dev_minor), nil
}

// diskName returns a name for a disk that is stable across reboots. A volume restored from a snapshot has a different
// name. The result is empty if the device has no such name, as with tmpfs.
func diskName(root string, major, minor uint32) string {
	dev, err := filepath.EvalSymlinks(filepath.Join(root, fmt.Sprintf("%d:%d", major, minor)))
	if err != nil {
		return ""
	}
	if _, err := os.Stat(filepath.Join(dev, "partition")); err == nil {
		dev = filepath.Dir(dev)
	}
	for _, name := range []string{"dm/uuid", "wwid", "device/wwid", "serial", "device/serial"} {
		b, err := os.ReadFile(filepath.Join(dev, name))
		if text := strings.TrimSpace(string(b)); err == nil && text != "" {
			return name + " " + text
		}
	}
	return ""
}

const (
	// OriginFile holds the ID of the cluster that the data belongs to. Backups include it, so a cluster that was made
	// from another one's data finds a foreign ID there.
	OriginFile = "pgha.cluster_id"
	// VolumesFile is no longer used. It remains in the data and the backups of version 0.1.0.
	VolumesFile = "pgha.backup_volumes"
	// UnknownOrigin is the content of OriginFile for restored data whose source cluster had no ID.
	UnknownOrigin = "unknown"
)

// Origin returns the content of OriginFile: "" if the file does not exist, and UnknownOrigin if it cannot be read.
func (d *Dir) Origin() string {
	text, err := fsutil.ReadSmall(d.Path(OriginFile), fsutil.SmallFileMax)
	if errors.Is(err, fs.ErrNotExist) {
		return ""
	}
	if id := strings.TrimSpace(string(text)); err == nil && id != "" {
		return id
	}
	return UnknownOrigin
}

// SetOrigin durably writes OriginFile, unless it already has this content.
func (d *Dir) SetOrigin(id string) error {
	_, err := d.WriteIfChanged(d.Path(OriginFile), []byte(id+"\n"), d.FileMode())
	return err
}

// damageFile is in the state directory. It is not tied to the data ID, because a rewind, a major upgrade and the crash
// of a standby change that ID and repair no page. Begin resets it when the directory is filled again.
const damageFile = "damage.json"

// Damage records the evidence of damaged pages in the data directory.
type Damage struct {
	// Evidence describes the first finding. It is empty if there is none.
	Evidence string    `json:"evidence,omitempty"`
	Found    time.Time `json:"found,omitzero"`
	// HandedOver is true if this member has begun to give up the primary role because of the finding.
	HandedOver bool `json:"handed_over,omitempty"`
	// Acknowledged is the time up to which findings are ignored.
	Acknowledged time.Time `json:"acknowledged,omitzero"`
}

// Damage returns the record. Once LoadDamage has succeeded, it neither reads the disk nor waits for a write.
func (d *Dir) Damage() Damage {
	if d.LoadDamage() != nil {
		return Damage{}
	}
	return *d.damage.Load()
}

// LoadDamage reads the record, unless it has been read before.
func (d *Dir) LoadDamage() error {
	if d.damage.Load() != nil {
		return nil
	}
	var stored Damage
	err := d.LoadJSON(damageFile, &stored)
	switch _, unreadable := errors.AsType[*fs.PathError](err); {
	case err == nil || errors.Is(err, fs.ErrNotExist):
	case unreadable:
		return fmt.Errorf("could not read the record of damaged pages: %w", err)
	default:
		stored = Damage{Evidence: "the record of an earlier finding is invalid", Found: time.Now()}
	}
	d.damage.CompareAndSwap(nil, &stored)
	return nil
}

// RecordDamage records a finding that was made at the given time, unless it is acknowledged or an earlier one is
// recorded. After an error, the finding is in effect but not durable.
func (d *Dir) RecordDamage(evidence string, at time.Time) error {
	return d.updateDamage(func(r *Damage) {
		if r.Evidence == "" && at.After(r.Acknowledged) {
			r.Evidence, r.Found = evidence, at
		}
	})
}

// AcknowledgeDamage discards all findings so far, including those that are recorded later.
func (d *Dir) AcknowledgeDamage() error {
	return d.updateDamage(func(r *Damage) { *r = Damage{Acknowledged: time.Now()} })
}

// SetHandedOver sets Damage.HandedOver if there is evidence.
func (d *Dir) SetHandedOver(done bool) error {
	return d.updateDamage(func(r *Damage) { r.HandedOver = done && r.Evidence != "" })
}

func (d *Dir) updateDamage(change func(*Damage)) error {
	d.damageMu.Lock()
	defer d.damageMu.Unlock()
	r := d.Damage()
	change(&r)
	d.damage.Store(&r)
	var err error
	if r == (Damage{}) {
		err = d.SaveState(damageFile, nil)
	} else {
		err = d.SaveJSON(damageFile, r)
	}
	if err != nil {
		return fmt.Errorf("could not save the record of damaged pages: %w", err)
	}
	return nil
}

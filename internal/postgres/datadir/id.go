package datadir

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres/fsutil"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// A data identity names this very copy of the data. A vote or an acknowledgement counts only for the
// copy that it was given with: a directory that was cloned, rewound, restored or made anew may hold
// less than the one before it under the same member name (docs/safety.md, hole 9).
//
// The identity stands in the state directory, which no copy of the data carries along. What it is
// bound to tells whether the data below it is still the same: a marker file inside the data
// directory with the same identity, as the very file that was written then (a copy of it is another
// file), on the same disk, and a last checkpoint that never goes back (a directory that was put
// back to an earlier snapshot).

const (
	dataIDFile = "data_id.json"   // in the state directory
	IDFile     = "pgha.data_id"   // in the data directory
	sysBlock   = "/sys/dev/block" // where Linux names disks
)

// dataIdentity is the content of dataIDFile.
type dataIdentity struct {
	ID     string    `json:"id"`
	Marker fileBirth `json:"marker"`
	Disk   string    `json:"disk,omitempty"`
	// Checkpoint is the newest last checkpoint that pg_control was seen with.
	Checkpoint election.LSN `json:"checkpoint"`
}

// fileBirth tells a file from its copies. Device numbers are no part of it: they change when a
// machine restarts.
type fileBirth struct {
	Inode uint64 `json:"inode"`
	Birth int64  `json:"birth"` // nanoseconds since 1970, 0 where the file system keeps none
}

// DataID is the identity of this copy of the data: random, kept through restarts of agent, server
// and machine, and another one after a clone, a rewind, a move, or when somebody else put other
// data in the place. It is created if there is none. ErrDataDir unless the directory is a complete cluster.
func (d *Dir) ID() (string, error) { return d.CachedID(0) }

// DataIDUnder is DataID while a postmaster runs on the directory: its process id, or zero for none. What
// cannot change while that very process runs is not looked at again, so that an idle agent stays cheap:
// a server that runs has a complete directory, and since it works in it, the file system cannot be
// exchanged for one on another disk, nor its files for those of another copy. Of what this program does to
// the data nothing is missed: it drops the identity first, also the one in memory.
func (d *Dir) CachedID(postmaster int) (string, error) {
	d.idMu.Lock()
	defer d.idMu.Unlock()
	if postmaster == 0 || postmaster != d.idDisk.postmaster {
		d.idDisk, d.idKnown = knownDisk{}, dataIdentity{}
	}
	if d.idKnown.ID == "" {
		if err := d.requireCluster(postmaster); err != nil {
			return "", fmt.Errorf("data identity: %w", err)
		}
	}
	c, err := d.Control()
	if err != nil {
		return "", fmt.Errorf("data identity: %w", err)
	}
	known, why := d.idKnown, ""
	if known.ID == "" || c.Checkpoint < known.Checkpoint {
		known, why = d.knownIdentity(c)
	}
	d.idDisk.postmaster = postmaster
	if why != "" {
		return d.newIdentity(c, why)
	}
	if c.Checkpoint != known.Checkpoint {
		known.Checkpoint = c.Checkpoint
		if err := d.SaveJSON(dataIDFile, known); err != nil {
			return "", fmt.Errorf("data identity: %w", err)
		}
	}
	if postmaster != 0 {
		d.idKnown = known
	}
	return known.ID, nil
}

// requireCluster refuses unless the directory is a complete cluster with no operation under way.
func (d *Dir) requireCluster(postmaster int) error {
	if postmaster != 0 && d.idDisk.postmaster == postmaster {
		mark, err := d.Unfinished()
		if err == nil && mark != nil {
			err = fmt.Errorf("%w: it is %s", ErrWrongState, Partial)
		}
		return err
	}
	st, err := d.State()
	if err == nil && st != Cluster {
		err = fmt.Errorf("%w: it is %s", ErrWrongState, st)
	}
	return err
}

// knownDisk is the name of a file system's disk, while the process lives that keeps it mounted.
type knownDisk struct {
	postmaster   int
	major, minor uint32
	name         string
	known        bool
}

func (k *knownDisk) of(major, minor uint32) string {
	if !k.known || k.major != major || k.minor != minor {
		k.major, k.minor, k.name, k.known = major, minor, diskName(sysBlock, major, minor), true
	}
	return k.name
}

// knownIdentity reads the identity, or says why there is none for what lies in the data directory.
// What cannot be read binds nothing, so it counts as another copy.
func (d *Dir) knownIdentity(c wal.ControlData) (id dataIdentity, why string) {
	err := d.LoadJSON(dataIDFile, &id)
	if errors.Is(err, fs.ErrNotExist) {
		return id, "there was none"
	}
	if err != nil || id.ID == "" {
		return id, "the old one cannot be read"
	}
	text, err := fsutil.ReadSmall(d.Path(IDFile), fsutil.SmallFileMax)
	if err != nil {
		return id, "the data directory has no marker"
	}
	if strings.TrimSpace(string(text)) != id.ID {
		return id, "the data directory has the marker of another copy"
	}
	birth, disk, err := d.markerBirth()
	switch {
	case err != nil:
		return id, "the marker cannot be looked at"
	case birth != id.Marker:
		return id, "the marker in the data directory is a copy"
	case disk != id.Disk:
		return id, "the data directory is on another disk"
	case c.Checkpoint < id.Checkpoint:
		return id, fmt.Sprintf("the last checkpoint went back from %s to %s", id.Checkpoint, c.Checkpoint)
	}
	return id, ""
}

// newIdentity makes a new identity. A crash in between leaves one that does not match its marker,
// and so another new one.
func (d *Dir) newIdentity(c wal.ControlData, why string) (string, error) {
	id := dataIdentity{ID: rand.Text(), Checkpoint: c.Checkpoint}
	err := fsutil.Sequence(
		func() error { return d.EnsureDir(d.stateDir) },
		d.dropDataID,
		func() error { return d.WriteFile(d.Path(IDFile), []byte(id.ID+"\n"), d.FileMode()) },
		func() (err error) { id.Marker, id.Disk, err = d.markerBirth(); return err },
		func() error { return d.SaveJSON(dataIDFile, id) },
	)
	if err != nil {
		return "", fmt.Errorf("data identity: %w", err)
	}
	d.log.Info("new identity of the data", zap.String("data_id", id.ID), zap.String("reason", why))
	return id.ID, nil
}

// dropDataID forgets the identity, durably. Whatever changes the data calls it before its first write.
func (d *Dir) dropDataID() error {
	d.idKnown = dataIdentity{}
	return fsutil.Remove(filepath.Join(d.stateDir, dataIDFile))
}

// markerBirth looks at the marker file and at the disk below it.
func (d *Dir) markerBirth() (fileBirth, string, error) {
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

// diskName is what the kernel knows a disk by beyond a restart: a volume that was restored from a
// snapshot is another disk. Empty where there is no such name, as for a file system in memory.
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

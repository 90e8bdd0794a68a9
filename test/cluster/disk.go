package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/wait"
)

// diskSize is the size of a sparse disk image in bytes.
const diskSize = 2 << 30

// Every disk has a canary file, whose content shows whether a power cut has discarded unflushed data.
const (
	canaryFile      = "canary"
	canaryFlushed   = "flushed"
	canaryUnflushed = "pending"
)

// EXT4_IOC_SHUTDOWN and EXT4_GOING_FLAGS_NOLOGFLUSH in linux/ext4.h.
const (
	ext4Shutdown   = 0x8004587d
	ext4NoLogFlush = 2
)

// mountDisk mounts a new ext4 file system at path, on a loop device that is released with it.
func mountDisk(path string) error {
	image := path + ".img"
	if err := errors.Join(os.WriteFile(image, nil, 0o600), os.Truncate(image, diskSize)); err != nil {
		return err
	}
	if err := runTool("mkfs.ext4", "-q", "-E", "lazy_itable_init=0,lazy_journal_init=0", image); err != nil {
		return err
	}
	if err := runTool("mount", "-o", "loop", image, path); err != nil {
		return err
	}
	// A flush just before the power cut would commit the journal, and with it the renames that the cut should discard.
	return writeFlushed(filepath.Join(path, canaryFile), canaryFlushed)
}

// EraseVolume removes the files of a stopped member from its volume. It fails if there are none.
func (m *Member) EraseVolume() error {
	entries, err := os.ReadDir(m.Volume())
	entries = slices.DeleteFunc(entries, func(e os.DirEntry) bool { return e.Name() == canaryFile })
	if err == nil && len(entries) == 0 {
		return fmt.Errorf("the volume of %s is already empty", m.Name)
	}
	for _, e := range entries {
		err = errors.Join(err, os.RemoveAll(filepath.Join(m.Volume(), e.Name())))
	}
	return err
}

// writeFlushed creates a durable file. On ext4, flushing a new file also flushes its directory entry.
func writeFlushed(path, content string) error {
	file, err := os.Create(path)
	if err != nil {
		return err
	}
	_, err = file.WriteString(content)
	return errors.Join(err, file.Sync(), file.Close())
}

// shutDownDisk overwrites the canary in the page cache, and stops the file system at path without flushing anything.
func shutDownDisk(path string) error {
	file, err := os.OpenFile(filepath.Join(path, canaryFile), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer file.Close()
	var disk, parent unix.Stat_t
	if err := errors.Join(unix.Fstat(int(file.Fd()), &disk), unix.Stat(filepath.Dir(path), &parent)); err != nil {
		return err
	}
	if disk.Dev == parent.Dev { // never stop the machine's own file system
		return fmt.Errorf("%s is not a mount point", path)
	}
	if _, err := file.WriteString(canaryUnflushed); err != nil {
		return err
	}
	if err := unix.IoctlSetPointerInt(int(file.Fd()), ext4Shutdown, ext4NoLogFlush); err != nil {
		return fmt.Errorf("could not shut down %s: %w", path, err)
	}
	return nil
}

// recoverDisk mounts the disk again after shutDownDisk, and checks the canary. It mounts a copy of the image, because
// an open file or another mount namespace can keep the stopped file system, and its cache, attached to the original.
func recoverDisk(path string) error {
	image := path + ".img"
	if err := unix.Unmount(path, unix.MNT_DETACH); err != nil {
		return fmt.Errorf("could not unmount %s: %w", path, err)
	}
	if err := runTool("cp", "--sparse=always", image, image+".new"); err != nil {
		return err
	}
	if err := os.Rename(image+".new", image); err != nil {
		return err
	}
	if err := runTool("mount", "-o", "loop", image, path); err != nil {
		return err
	}
	content, err := os.ReadFile(filepath.Join(path, canaryFile))
	if err != nil {
		return err
	}
	if string(content) != canaryFlushed {
		return fmt.Errorf("the canary on %s contains %q, want %q", path, content, canaryFlushed)
	}
	return nil
}

func runTool(name string, args ...string) error {
	if out, err := exec.Command(name, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("could not run %s: %w: %s", name, err, out)
	}
	return nil
}

// SnapshotDisk copies the member's disk, as a hypervisor does. The member must be in Options.Disks.
func (m *Member) SnapshotDisk() error {
	if err := m.StallDisk(); err != nil {
		return err
	}
	return errors.Join(runTool("cp", "--sparse=always", m.Volume()+".img", m.Volume()+".snapshot"), m.ResumeDisk())
}

// RevertDisk replaces the disk of a member that is powered off by its last snapshot.
func (m *Member) RevertDisk() error {
	if err := os.Rename(m.Volume()+".snapshot", m.Volume()+".img"); err != nil {
		return err
	}
	return errors.Join(recoverDisk(m.Volume()), m.expireBootID())
}

// StallDisk blocks all writes to the member's volume, in uninterruptible sleep, until ResumeDisk. The member must be in
// Options.Disks.
func (m *Member) StallDisk() error { return m.freezeDisk("--freeze") }

// ResumeDisk ends StallDisk. Call it before the cluster is closed.
func (m *Member) ResumeDisk() error { return m.freezeDisk("--unfreeze") }

// KeepReadingDisk reads from the device of the member's volume five times per second, as queries would whose data is
// not cached. stop ends that, and returns the error of a read that has failed.
func (m *Member) KeepReadingDisk() (stop func() error) {
	ctx, cancel := context.WithCancel(context.Background())
	file, failed := filepath.Join(m.Volume(), canaryFile), make(chan error, 1)
	go func() {
		var err error
		for err == nil && wait.Sleep(ctx, 200*time.Millisecond) {
			err = runTool("dd", "if="+file, "of=/dev/null", "bs=4096", "iflag=direct")
		}
		failed <- err
	}()
	return func() error { cancel(); return <-failed }
}

func (m *Member) freezeDisk(option string) error {
	if err := m.checkOwnDisk(); err != nil {
		return err
	}
	return runTool("fsfreeze", option, m.Volume())
}

// checkOwnDisk keeps disk faults away from the machine's own file system.
func (m *Member) checkOwnDisk() error {
	if !m.volume || !slices.Contains(m.c.Options.Disks, m.Name) {
		return fmt.Errorf("%s has no disk of its own", m.Name)
	}
	return nil
}

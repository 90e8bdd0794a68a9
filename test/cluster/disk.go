package cluster

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
)

// diskSize is the size of a sparse disk image in bytes.
const diskSize = 2 << 30

// mountDisk mounts a new ext4 file system at path, on a loop device that is released with it.
func mountDisk(path string) error {
	image := path + ".img"
	if err := errors.Join(os.WriteFile(image, nil, 0o600), os.Truncate(image, diskSize)); err != nil {
		return err
	}
	if err := runTool("mkfs.ext4", "-q", "-E", "lazy_itable_init=0,lazy_journal_init=0", image); err != nil {
		return err
	}
	return runTool("mount", "-o", "loop", image, path)
}

func runTool(name string, args ...string) error {
	if out, err := exec.Command(name, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("could not run %s: %w: %s", name, err, out)
	}
	return nil
}

// StallDisk blocks all writes to the member's volume, in uninterruptible sleep, until ResumeDisk. The member must be in
// Options.Disks.
func (m *Member) StallDisk() error { return m.freezeDisk("--freeze") }

// ResumeDisk ends StallDisk. Call it before the cluster is closed.
func (m *Member) ResumeDisk() error { return m.freezeDisk("--unfreeze") }

func (m *Member) freezeDisk(option string) error {
	if !m.volume || !slices.Contains(m.c.Options.Disks, m.Name) { // never freeze the machine's own file system
		return fmt.Errorf("%s has no disk of its own", m.Name)
	}
	return runTool("fsfreeze", option, m.Volume())
}

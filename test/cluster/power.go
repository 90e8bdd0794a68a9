package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// PowerCut cuts the power of the members' hosts together: all processes die without reacting, and all data that was not
// flushed to Volume is lost, which it verifies. In network namespaces the hosts neither send nor acknowledge a packet
// until PowerOn or Repair. Volume can be read meanwhile. Files outside Volume do not change.
//
// The members must be in Options.Disks, and their disks must not be stalled.
func (c *Cluster) PowerCut(ctx context.Context, members ...*Member) error {
	if err := cutPower(ctx, members); err != nil {
		return fmt.Errorf("could not cut the power of %s: %w", names(members), err)
	}
	return nil
}

func cutPower(ctx context.Context, members []*Member) error {
	for _, m := range members {
		if err := m.checkOwnDisk(); err != nil {
			return err
		}
	}
	find := func() ([]Process, error) {
		var all []Process
		for _, m := range members {
			found, err := m.Processes(Node)
			if err != nil {
				return nil, err
			}
			all = append(all, found...)
		}
		return all, nil
	}
	victims, err := find()
	if err != nil {
		return err
	}
	if len(victims) == 0 {
		return errors.New("no process was running")
	}
	if err := halt(members, victims); err != nil {
		return err
	}
	if _, err := sweep(ctx, find); err != nil {
		return err
	}
	var errs []error
	for _, m := range members {
		m.frozen = nil
		if m.etcd != nil {
			m.etcd.frozen = nil
		}
		errs = append(errs, m.reap(ctx, Agent), m.removeNetworkFence(), recoverDisk(m.Volume()), m.expireBootID())
		if m.host != nil {
			errs = append(errs, m.checkUnreachable(ctx, m.c.client.address+":1"))
		}
	}
	return errors.Join(errs...)
}

// halt is the instant of the power cut, so it starts no program and polls nothing. The disks fail last, so that no
// process can report an I/O error.
func halt(members []*Member, victims []Process) error {
	var errs []error
	for _, m := range members {
		if m.host != nil {
			m.host.off = true
			errs = append(errs, m.setLink(portDisabled))
		}
	}
	for _, p := range victims {
		errs = append(errs, p.Signal(unix.SIGSTOP))
	}
	for _, m := range members {
		errs = append(errs, shutDownDisk(m.Volume()))
	}
	return errors.Join(errs...)
}

// expireBootID makes the member's state files belong to an earlier boot, because the kernel's boot ID stays the same.
// Otherwise the fencer would trust a file that has lost its latest updates, which cannot happen on a real host.
func (m *Member) expireBootID() error {
	id, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return err
	}
	id = bytes.TrimSpace(id)
	paths, err := filepath.Glob(filepath.Join(m.StateDir(), "*.json"))
	if err != nil {
		return err
	}
	for _, path := range paths {
		content, err := os.ReadFile(path)
		if err == nil && bytes.Contains(content, id) {
			err = writeFlushed(path, string(bytes.ReplaceAll(content, id, bytes.Repeat([]byte("0"), len(id)))))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// bootNetwork reconnects the host if its power was cut. The interface moves to a new namespace, because the old one
// still has the firewall rules and the sockets of the dead processes, which would deliver their queued data.
func (m *Member) bootNetwork(ctx context.Context) error {
	h := m.host
	if h == nil || !h.off {
		return nil
	}
	fresh, err := newNamespace()
	defer fresh.close()
	if err != nil {
		return err
	}
	err = errors.Join(
		h.ns.run("ip", "link", "set", "eth0", "netns", fresh.path()),
		// Replacing the descriptor is atomic for goroutines that are using h.ns.
		os.NewSyscallError("dup3", unix.Dup3(int(fresh.file.Fd()), int(h.ns.file.Fd()), unix.O_CLOEXEC)),
		h.ns.run("ip", "address", "add", h.address+"/24", "dev", "eth0"),
		h.ns.run("ip", "link", "set", "eth0", "up"))
	if err != nil {
		return fmt.Errorf("could not reconnect %s: %w", m.Name, err)
	}
	h.off = false
	// The bridge rejects the request until it has detected the carrier.
	state, ok := poll(ctx, verifyTimeout, func(context.Context) (bool, string) {
		err := m.setLink(portForwarding)
		return err == nil, fmt.Sprint(err)
	})
	if !ok {
		return errors.New(state)
	}
	return m.Heal(ctx)
}

package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// Delay adds a round-trip time between all machines, permanently, and verifies it. Clients are not delayed. The packets
// pass through this process, because not every kernel has netem.
func (r *Rack) Delay(ctx context.Context, roundTrip time.Duration) error {
	for i, a := range r.Machines {
		for _, b := range r.Machines[:i] {
			near, nearErr := a.openTunnel(b)
			far, farErr := b.openTunnel(a)
			if err := errors.Join(nearErr, farErr); err != nil {
				return fmt.Errorf("could not create a tunnel: %w", err)
			}
			connected := func() bool { return !a.disconnected.Load() && !b.disconnected.Load() }
			go forward(near, far, roundTrip/2, connected)
			go forward(far, near, roundTrip/2, connected)
			if err := errors.Join(a.useTunnel(b), b.useTunnel(a), a.verifyDelay(ctx, b, roundTrip)); err != nil {
				return err
			}
		}
	}
	return nil
}

// openTunnel creates a TUN device that is named after the peer's port.
func (m *Machine) openTunnel(peer *Machine) (tunnel *os.File, err error) {
	request, err := unix.NewIfreq(peer.host.port)
	if err != nil {
		return nil, err
	}
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	err = m.host.ns.do(func() error {
		fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
		if err != nil {
			return err
		}
		err = unix.IoctlIfreq(fd, unix.TUNSETIFF, request)
		tunnel = os.NewFile(uintptr(fd), "tunnel")
		m.rack.tunnels = append(m.rack.tunnels, tunnel)
		return err
	})
	return tunnel, errors.Join(err, m.host.ns.run("ip", "link", "set", peer.host.port, "up"))
}

func (m *Machine) useTunnel(peer *Machine) error {
	return m.host.ns.run("ip", "route", "add", peer.Address, "dev", peer.host.port, "src", m.Address)
}

func (m *Machine) verifyDelay(ctx context.Context, peer *Machine, roundTrip time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, verifyTimeout)
	defer cancel()
	began := Mono()
	_, err := m.Dial(ctx, peer.Address+":1")
	if took := Mono() - began; took < roundTrip || !errors.Is(err, unix.ECONNREFUSED) {
		return fmt.Errorf("the delay from %s to %s is not in effect: after %s: %w", m.Name, peer.Name, took, err)
	}
	return nil
}

// forward copies packets in order, each after the delay, until from is closed.
func forward(from, to *os.File, delay time.Duration, connected func() bool) {
	type packet struct {
		data []byte
		due  time.Time
	}
	queue := make(chan packet, 8192)
	defer close(queue)
	go func() {
		for p := range queue {
			time.Sleep(time.Until(p.due))
			_, _ = to.Write(p.data) // a network may lose packets
		}
	}()
	buffer := make([]byte, 1<<16)
	for {
		n, err := from.Read(buffer)
		if err != nil {
			return
		}
		if connected() {
			queue <- packet{slices.Clone(buffer[:n]), time.Now().Add(delay)}
		}
	}
}

package netfence

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

// ErrExpired means that the fence has blocked the port since the last renewal or was removed externally.
var ErrExpired = errors.New("the network fence has blocked the port")

// Secret allows a fencer without CAP_NET_ADMIN to disable the fence. See Bypass.
type Secret [16]byte

// Install creates or atomically replaces the fence. The port stays open for the duration left.
func (c *Conn) Install(e Endpoint, secret Secret, left time.Duration) error {
	err := c.commit(func(t *batch) {
		r := rules{batch: t, e: e, table: e.Table()}
		r.remove()
		r.create(secret)
		if ms := milliseconds(left); ms > 0 {
			r.alive(unix.NFT_MSG_NEWSETELEM, ms)
		}
	})
	if err != nil {
		return fmt.Errorf("could not install nftables table %s: %w", e.Table(), err)
	}
	return nil
}

// Renew keeps the port open for the duration left, counted from now. If the port is already blocked, it stays blocked
// and Renew returns ErrExpired, so a process that stalled during this call cannot reopen it.
func (c *Conn) Renew(e Endpoint, left time.Duration) error {
	err := c.commit(func(t *batch) {
		r := rules{batch: t, e: e, table: e.Table()}
		// Deleting an expired element fails, which aborts the whole transaction.
		r.alive(unix.NFT_MSG_DELSETELEM, 0)
		if ms := milliseconds(left); ms > 0 {
			r.alive(unix.NFT_MSG_NEWSETELEM, ms)
		}
	})
	if errors.Is(err, unix.ENOENT) {
		return ErrExpired
	}
	if err != nil {
		return fmt.Errorf("could not renew the timeout in nftables table %s: %w", e.Table(), err)
	}
	return nil
}

// Block blocks the port immediately.
func (c *Conn) Block(e Endpoint) error {
	if err := c.Renew(e, 0); err != nil && !errors.Is(err, ErrExpired) {
		return err
	}
	return nil
}

// Remove deletes the fence. A missing fence is not an error.
func (c *Conn) Remove(e Endpoint) error {
	err := c.commit(func(t *batch) { (&rules{batch: t, e: e, table: e.Table()}).remove() })
	if err != nil {
		return fmt.Errorf("could not remove nftables table %s: %w", e.Table(), err)
	}
	return nil
}

// Probe checks that this process may install a fence and that the kernel supports it. It creates and deletes a fence in
// one transaction, so no packet is affected.
func (c *Conn) Probe(e Endpoint) error {
	err := c.commit(func(t *batch) {
		r := rules{batch: t, e: e, table: "pgha_probe_" + strconv.Itoa(int(e.Port))}
		r.create(Secret{})
		r.drop()
	})
	if err != nil {
		return fmt.Errorf("could not create an nftables table: %w", err)
	}
	return nil
}

// Exists reports whether the fence is installed.
func (c *Conn) Exists(e Endpoint) (bool, error) {
	err := c.commit(func(t *batch) {
		// Creating an existing table fails. Otherwise the same transaction deletes the new table again.
		r := rules{batch: t, e: e, table: e.Table()}
		t.table(unix.NFT_MSG_NEWTABLE, unix.NLM_F_CREATE|unix.NLM_F_EXCL)
		t.text(unix.NFTA_TABLE_NAME, r.table)
		r.drop()
	})
	if errors.Is(err, unix.EEXIST) {
		return true, nil
	}
	if err != nil {
		return false, fmt.Errorf("could not check for nftables table %s: %w", e.Table(), err)
	}
	return false, nil
}

// Bypass makes the fence accept all traffic. It is for a fencer that succeeded a more privileged one and can neither
// renew nor remove the fence. It sends the secret in a datagram to the loopback address. A fence with that secret drops
// the datagram, which the sender sees as EPERM. If the datagram is sent, there is no such fence and Bypass returns
// ErrNoFence.
func Bypass(e Endpoint, secret Secret) error {
	to := netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), e.Port)
	conn, err := net.DialUDP("udp4", nil, net.UDPAddrFromAddrPort(to))
	if err != nil {
		return fmt.Errorf("could not bypass the network fence on port %d: %w", e.Port, err)
	}
	defer func() { _ = conn.Close() }()
	if _, err = conn.Write(secret[:]); errors.Is(err, unix.EPERM) {
		return nil
	}
	return fmt.Errorf("could not bypass the network fence on port %d: %w", e.Port, errors.Join(ErrNoFence, err))
}

// ErrNoFence means that Bypass found no fence with the given secret.
var ErrNoFence = errors.New("no fence with this secret is installed")

// milliseconds rounds d down to the kernel's unit.
func milliseconds(d time.Duration) uint64 { return uint64(max(d.Milliseconds(), 0)) }

package postgres

import (
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// checkListener returns ErrOtherServer if conn leads to a local socket of a user other than the owner of dataDir. Any
// user can take the server's address during a restart, and could then collect or relay the superuser's login. The check
// passes if the kernel does not report the owner.
func checkListener(conn net.Conn, dataDir string) error {
	var owner uint32
	var known bool
	switch c := conn.(type) {
	case *net.UnixConn:
		owner, known = socketOwner(c)
	case *net.TCPConn:
		address, err := netip.ParseAddrPort(c.RemoteAddr().String())
		if err != nil {
			return err
		}
		// An impostor could close its listener as soon as it has accepted the connection.
		owner, known = portOwner(address)
		if !known && reportsPortOwners() {
			return fmt.Errorf("no process listens on %s any more", address)
		}
	}
	if !known || int(owner) == os.Geteuid() {
		return nil
	}
	// This may wait for the disk, so it comes last.
	var dir unix.Stat_t
	if unix.Stat(dataDir, &dir) == nil && dir.Uid == owner {
		return nil
	}
	return fmt.Errorf("%w: a process of user %d listens on %s; stop it and restart PostgreSQL",
		ErrOtherServer, owner, conn.RemoteAddr())
}

// reportsPortOwners reports whether portOwner works here. A kernel without that module responds as for a missing
// listener.
func reportsPortOwners() bool {
	listener, err := net.ListenTCP("tcp4", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		return false
	}
	defer func() { _ = listener.Close() }()
	address, _ := netip.ParseAddrPort(listener.Addr().String())
	_, known := portOwner(address)
	return known
}

func socketOwner(conn *net.UnixConn) (uid uint32, known bool) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return 0, false
	}
	_ = raw.Control(func(fd uintptr) { // it fails only for a closed connection
		if peer, err := unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED); err == nil {
			uid, known = peer.Uid, true
		}
	})
	return uid, known
}

// diagRequest is a netlink message with a struct inet_diag_req_v2; see sock_diag(7).
type diagRequest struct {
	Header           unix.NlMsghdr
	Family, Protocol uint8
	_                [2]uint8
	States           uint32
	Port             [2]byte // big-endian
	_                [2]byte
	Address          [16]byte
	_                [16]byte
	Interface        uint32
	Cookie           [2]uint32
}

// diagUIDOffset is the position of idiag_uid in struct inet_diag_msg.
const diagUIDOffset = 64

// portOwner returns the owner of the listener that the kernel selects for connections to address. Unlike reading
// /proc/net/tcp, this takes constant time.
func portOwner(address netip.AddrPort) (uid uint32, known bool) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK,
		unix.NETLINK_SOCK_DIAG)
	if err != nil {
		return 0, false
	}
	defer func() { _ = unix.Close(fd) }()
	const anyValue = ^uint32(0)
	r := diagRequest{
		Family:   unix.AF_INET6,
		Protocol: unix.IPPROTO_TCP,
		States:   anyValue,
		Cookie:   [2]uint32{anyValue, anyValue},
	}
	r.Header = unix.NlMsghdr{Len: uint32(binary.Size(r)), Type: unix.SOCK_DIAG_BY_FAMILY, Flags: unix.NLM_F_REQUEST}
	if address.Addr().Is4() {
		r.Family = unix.AF_INET
	}
	copy(r.Address[:], address.Addr().AsSlice())
	binary.BigEndian.PutUint16(r.Port[:], address.Port())
	request, err := binary.Append(nil, binary.NativeEndian, r)
	if err != nil || unix.Sendto(fd, request, 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}) != nil {
		return 0, false
	}
	response := make([]byte, 1024)
	n, _, err := unix.Recvfrom(fd, response, 0) // the kernel has responded during Sendto
	if err != nil {
		return 0, false
	}
	list, err := syscall.ParseNetlinkMessage(response[:n])
	if err != nil || len(list) == 0 || list[0].Header.Type != unix.SOCK_DIAG_BY_FAMILY ||
		len(list[0].Data) < diagUIDOffset+4 {
		return 0, false
	}
	return binary.NativeEndian.Uint32(list[0].Data[diagUIDOffset:]), true
}

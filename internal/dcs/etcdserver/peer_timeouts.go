package etcdserver

import (
	"context"
	"net/url"
	"os"
	"strconv"
	"time"

	"go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/wait"
)

// keepPeerTimeouts makes the kernel close connections to silent peers, until ctx ends.
//
// etcd 3.6 sets its read timeout on a dialer that net/http does not use. After an outage its members therefore wait for
// TCP's next retransmission, which makes 15 s without a network 27 s without a leader. etcd offers no access to these
// connections, so they are found among the file descriptors of the process.
func (m *Member) keepPeerTimeouts(ctx context.Context) {
	for wait.Sleep(ctx, time.Second) {
		ports := m.peerPorts()
		entries, _ := os.ReadDir("/proc/self/fd") // the connections also work without timeouts
		for _, entry := range entries {
			if fd, err := strconv.Atoi(entry.Name()); err == nil {
				setPeerTimeouts(fd, ports)
			}
		}
	}
}

// peerPorts returns the set of the members' peer ports.
func (m *Member) peerPorts() map[string]bool {
	ports := map[string]bool{(&url.URL{Host: m.cfg.ListenPeer}).Port(): true}
	for _, member := range m.etcd.Server.Cluster().Members() {
		for _, address := range member.PeerURLs {
			if u, err := url.Parse(address); err == nil {
				ports[u.Port()] = true
			}
		}
	}
	return ports
}

// setPeerTimeouts sets the timeouts if fd is a TCP connection from or to one of the ports. It ignores errors, because
// fd may be closed at any time.
func setPeerTimeouts(fd int, ports map[string]bool) {
	if timeout, err := unix.GetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT); err != nil || timeout != 0 {
		return
	}
	local, _ := unix.Getsockname(fd)
	remote, err := unix.Getpeername(fd)
	if err != nil || !ports[portOf(local)] && !ports[portOf(remote)] {
		return
	}
	_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT,
		int(rafthttp.DefaultConnReadTimeout.Milliseconds()))
	// The receiver of a stream sends nothing that could time out.
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_KEEPALIVE, 1)
	_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_KEEPINTVL, 1)
	_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_KEEPIDLE, 2)
}

// portOf returns the port of an Internet address, or "0".
func portOf(address unix.Sockaddr) string {
	port := 0
	switch a := address.(type) {
	case *unix.SockaddrInet4:
		port = a.Port
	case *unix.SockaddrInet6:
		port = a.Port
	}
	return strconv.Itoa(port)
}

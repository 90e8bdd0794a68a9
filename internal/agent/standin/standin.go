// Package standin keeps the REST port responding to health checks while no agent is running.
//
// Every agent starts a stand-in process, passes it the listening sockets, and keeps it informed of the member's state.
// The stand-in is idle until the agent exits or crashes. It then responds from the last state, exactly as an agent that
// has lost its connection to etcd would: it cannot renew the lease, so the leader's health check fails at the deadline
// that the agent last reported. It exits at that deadline, when PostgreSQL stops, or when the next agent takes over.
//
// The stand-in decides nothing and changes nothing. Supervisor is the agent's side, Main is the process, and Claim is
// the next agent's side.
package standin

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/election/lease"
	"github.com/pgha/pgha/internal/restapi"
)

// Command is the first argument with which the agent's program runs Main.
const Command = "stand-in"

// update is a message from an agent to its own stand-in. Both run the same build.
type update struct {
	// Options, TLS and DataDir are set only in the first message.
	Options *restapi.Options `json:",omitempty"`
	TLS     *pki.Options     `json:",omitempty"`
	DataDir string           `json:",omitempty"`

	State  api.State
	Permit lease.Permit
	// Serve makes the stand-in begin while the agent is still running. It confirms that with one byte.
	Serve bool
}

// claimAddress returns the address at which a serving stand-in waits for the next agent. An abstract socket needs no
// disk space and leaves nothing behind. The path of the state directory would not identify it, because containers may
// share a network namespace.
func claimAddress(stateDir string) (*net.UnixAddr, error) {
	var st syscall.Stat_t
	if err := syscall.Stat(stateDir, &st); err != nil {
		return nil, fmt.Errorf("could not inspect %s: %w", stateDir, err)
	}
	return &net.UnixAddr{Net: "unix", Name: fmt.Sprintf("@pgha-stand-in-%d-%d", st.Dev, st.Ino)}, nil
}

// checkPeer returns an error unless the other end of conn runs as the same user as this process. Any local user can
// connect to, or listen on, an abstract socket.
func checkPeer(conn *net.UnixConn) error {
	raw, err := conn.SyscallConn()
	if err != nil {
		return err
	}
	var peer *unix.Ucred
	var peerErr error
	err = raw.Control(func(fd uintptr) {
		peer, peerErr = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED)
	})
	if err := errors.Join(err, peerErr); err != nil {
		return err
	}
	if int(peer.Uid) != os.Geteuid() {
		return fmt.Errorf("process %d runs as another user (%d)", peer.Pid, peer.Uid)
	}
	return nil
}

// sendListener passes a listening socket and its configured address over conn, as one length-prefixed message. The
// next agent may be of a later version, so this format must not change.
func sendListener(conn *net.UnixConn, l syscall.Conn, address string) error {
	raw, err := l.SyscallConn()
	if err != nil {
		return err
	}
	var sendErr error
	// os.File.Fd would switch the socket to blocking mode, for every process that shares it.
	err = raw.Control(func(fd uintptr) {
		_, _, sendErr = conn.WriteMsgUnix(append([]byte{byte(len(address))}, address...), unix.UnixRights(int(fd)), nil)
	})
	return errors.Join(err, sendErr)
}

// receiveListener is the counterpart of sendListener.
func receiveListener(conn *net.UnixConn) (l *net.TCPListener, address string, err error) {
	length, rights := make([]byte, 1), make([]byte, unix.CmsgSpace(4))
	_, n, _, _, err := conn.ReadMsgUnix(length, rights)
	if err != nil {
		return nil, "", err
	}
	messages, err := unix.ParseSocketControlMessage(rights[:n])
	if err != nil || len(messages) != 1 {
		return nil, "", errors.Join(errNoListener, err)
	}
	fds, err := unix.ParseUnixRights(&messages[0])
	if err != nil || len(fds) != 1 {
		return nil, "", errors.Join(errNoListener, err)
	}
	f := os.NewFile(uintptr(fds[0]), "restapi")
	defer func() { _ = f.Close() }() // FileListener duplicates the descriptor
	text := make([]byte, length[0])
	if _, err := io.ReadFull(conn, text); err != nil {
		return nil, "", err
	}
	received, err := net.FileListener(f)
	if err != nil {
		return nil, "", err
	}
	l, ok := received.(*net.TCPListener)
	if !ok {
		return nil, "", errors.Join(errNoListener, received.Close())
	}
	return l, string(text), nil
}

var errNoListener = errors.New("the message contains no TCP listener")

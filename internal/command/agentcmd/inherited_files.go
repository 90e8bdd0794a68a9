package agentcmd

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/restapi"
)

// In a container, PID 1 passes these descriptors to each agent process, so that they stay open between a crash of the
// agent and its restart:
//
//   - The REST API's listener. If the port were closed for 0.3 s, a load balancer would close all sessions of a healthy
//     server.
//   - The PostgreSQL log. Inherited descriptors share the read offset.
const (
	listenerFD = 3 + iota
	serverLogFD
	heartbeatFD // a new pipe for each agent process, which writes heartbeats to it
)

// openInheritedFiles opens the files that PID 1 passes to the agent. If the port is in use or changes later, the agent
// opens a listener itself and reports any error.
func openInheritedFiles(ctx context.Context, c *config.Config) ([]*os.File, error) {
	null, err := os.Open(os.DevNull)
	if err != nil {
		return nil, err
	}
	port := null
	if l, err := restapi.Listen(ctx, c.RestAPI.Listen); err == nil {
		if port, err = nonblockingFile(l.(*net.TCPListener)); err != nil {
			return nil, err
		}
		_ = l.Close() // the duplicated descriptor stays open
	}
	log, err := os.OpenFile(filepath.Join(c.Pgha.StateDir, "postgres.log"), os.O_RDONLY|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	if _, err := log.Seek(0, io.SeekEnd); err != nil {
		return nil, err
	}
	return []*os.File{port, log}, nil
}

// nonblockingFile is like l.File, but passing the result to a child does not switch the socket to blocking mode. That
// would also affect a stand-in that is accepting connections on it.
func nonblockingFile(l *net.TCPListener) (*os.File, error) {
	raw, err := l.SyscallConn()
	if err != nil {
		return nil, err
	}
	var dup int
	var dupErr error
	err = raw.Control(func(fd uintptr) { dup, dupErr = unix.FcntlInt(fd, unix.F_DUPFD_CLOEXEC, 0) })
	if err := errors.Join(err, dupErr); err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(dup), "restapi"), nil
}

// inheritedListener returns the listener from PID 1 if its port matches the configuration.
func inheritedListener(c *config.Config) []net.Listener {
	f := os.NewFile(listenerFD, "restapi")
	defer func() { _ = f.Close() }()
	l, err := net.FileListener(f)
	if err != nil {
		return nil
	}
	_, have, _ := net.SplitHostPort(l.Addr().String())
	if _, want, _ := net.SplitHostPort(c.RestAPI.Listen); have != want {
		_ = l.Close()
		return nil
	}
	return []net.Listener{l}
}

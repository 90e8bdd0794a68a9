package sys

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
)

// Names of the files in the run directory.
const (
	SocketName = "fencer.sock"
	LockName   = "fencer.lock"
	ReadyName  = "fencer.ready"
	StateName  = "fencer.json"
	LogName    = "fencer.log"
)

// Dial connects to the fencer's socket in dir. It goes through a descriptor of the directory, because a socket path is
// limited to 107 bytes.
func Dial(ctx context.Context, dir string) (*net.UnixConn, error) {
	d, err := os.Open(dir)
	if err != nil {
		return nil, fmt.Errorf("could not open the run directory: %w", err)
	}
	defer func() { _ = d.Close() }()
	var dialer net.Dialer
	conn, err := dialer.DialContext(ctx, "unix", SocketPath(d))
	if err != nil {
		return nil, err
	}
	return conn.(*net.UnixConn), nil
}

// SocketPath returns a short path to the socket in the open run directory.
func SocketPath(dir *os.File) string {
	return "/proc/self/fd/" + strconv.Itoa(int(dir.Fd())) + "/" + SocketName
}

// Absolute returns the absolute form of path, or path itself on error.
func Absolute(path string) string {
	abs, err := filepath.Abs(path)
	if err != nil {
		return path
	}
	return abs
}

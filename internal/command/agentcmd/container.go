package agentcmd

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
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

// logVariable passes the log settings to the backup fencer, which does not read the configuration. The agent inherits
// the variable too, so it must not be named like a setting, or it would override the file at a reload.
const logVariable = "FENCER_LOG"

func exportLogConfig(c config.Log) error {
	text, err := json.Marshal(config.Log{Type: c.Type, Format: c.Format, DateFormat: c.DateFormat, StaticFields: c.StaticFields})
	if err != nil {
		return err
	}
	return os.Setenv(logVariable, string(text))
}

func inheritedLogConfig() (c config.Log) {
	_ = json.Unmarshal([]byte(os.Getenv(logVariable)), &c) // the defaults apply if the variable is not set
	return c
}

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

// slogHandler forwards the fencer's log records to zap, because the fencer uses only the standard library's logger.
type slogHandler struct{ log *zap.Logger }

func (h slogHandler) Enabled(_ context.Context, level slog.Level) bool {
	return h.log.Core().Enabled(zapLevel(level))
}

func (h slogHandler) Handle(_ context.Context, r slog.Record) error {
	fields := make([]zap.Field, 0, r.NumAttrs())
	r.Attrs(func(a slog.Attr) bool {
		fields = append(fields, zap.Any(a.Key, a.Value.Any()))
		return true
	})
	h.log.Log(zapLevel(r.Level), r.Message, fields...)
	return nil
}

func (h slogHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	for _, a := range attrs {
		h.log = h.log.With(zap.Any(a.Key, a.Value.Any()))
	}
	return h
}

func (h slogHandler) WithGroup(name string) slog.Handler { return slogHandler{h.log.Named(name)} }

func zapLevel(l slog.Level) zapcore.Level {
	switch {
	case l >= slog.LevelError:
		return zapcore.ErrorLevel
	case l >= slog.LevelWarn:
		return zapcore.WarnLevel
	case l >= slog.LevelInfo:
		return zapcore.InfoLevel
	}
	return zapcore.DebugLevel
}

package main

import (
	"context"
	"encoding/json"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/restapi"
)

// In a container process 1 keeps for the agents, one after the other, what must not be gone for the moment in which one of them
// crashed and the next begins:
//
//   - the port of the REST API. Shut for 0.3 s, it would make a load balancer end every session of a server that runs on;
//   - the place up to which the server's log was read. Descriptors that come from one share it.
const (
	heldPort = 3 + iota
	heldLog
	heldBeat // made anew for each agent: where it shows that it lives
)

// logVariable is section log for the fencer's second process, which reads no configuration. The agent inherits it too, so it has not the
// name of a setting: that would win over the file at a reload.
const logVariable = "FENCER_LOG"

func handDownLog(c config.Log) error {
	text, err := json.Marshal(config.Log{Type: c.Type, Format: c.Format, DateFormat: c.DateFormat, StaticFields: c.StaticFields})
	if err != nil {
		return err
	}
	return os.Setenv(logVariable, string(text))
}

func handedDownLog() (c config.Log) {
	_ = json.Unmarshal([]byte(os.Getenv(logVariable)), &c) // without it the defaults hold
	return c
}

// heldFiles opens them. The port may be taken, or be another one in the next configuration: an agent that finds it is not its
// own opens one itself, and says what is wrong.
func heldFiles(ctx context.Context, c *config.Config) ([]*os.File, error) {
	null, err := os.Open(os.DevNull)
	if err != nil {
		return nil, err
	}
	port := null
	if l, err := restapi.Listen(ctx, c.RestAPI.Listen); err == nil {
		if port, err = l.(*net.TCPListener).File(); err != nil {
			return nil, err
		}
		_ = l.Close() // its copy stays open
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

// heldListener is the port that process 1 keeps, if it is the one of the configuration.
func heldListener(c *config.Config) []net.Listener {
	f := os.NewFile(heldPort, "restapi")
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

// slogHandler lets the fencer, which knows the standard library only, write into the agent's log.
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

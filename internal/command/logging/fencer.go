package logging

import (
	"context"
	"encoding/json"
	"log/slog"
	"os"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/pgha/pgha/internal/config"
)

// logVariable passes the log settings to the fencer, which does not read the configuration. The agent inherits
// the variable too, so it must not be named like a setting, or it would override the file at a reload.
const logVariable = "FENCER_LOG"

// Export makes the fencers that this process starts use the format in c.
func Export(c config.Log) error {
	text, err := json.Marshal(config.Log{
		Type:         c.Type,
		Format:       c.Format,
		DateFormat:   c.DateFormat,
		StaticFields: c.StaticFields,
	})
	if err != nil {
		return err
	}
	return os.Setenv(logVariable, string(text))
}

// Inherited returns the settings from Export.
func Inherited() (c config.Log) {
	_ = json.Unmarshal([]byte(os.Getenv(logVariable)), &c) // the defaults apply if the variable is not set
	return c
}

// Handler forwards the fencer's log records to log, because the fencer uses only the standard library's logger.
func Handler(log *zap.Logger) slog.Handler { return slogHandler{log} }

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

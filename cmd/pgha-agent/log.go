package main

import (
	"cmp"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"gopkg.in/natefinch/lumberjack.v2"

	"github.com/pgha/pgha/internal/config"
)

// logger is the log of a process. A disk that hangs, or an output that nobody reads, holds up nobody who writes to it (logQueue).
type logger struct {
	*zap.Logger
	// level may be changed at any time.
	level zap.AtomicLevel
	// waiting is the same log for somebody who has time: it waits for the output, and loses no line.
	waiting *zap.Logger
}

// newLogger builds the logger of section log: plain text or JSON, to standard error or to a file that is rotated.
func newLogger(c config.Log) logger {
	level := zap.NewAtomicLevel()
	_ = level.UnmarshalText([]byte(c.Level)) // which was checked
	enc := zap.NewProductionEncoderConfig()
	enc.EncodeTime = zapcore.ISO8601TimeEncoder
	enc.EncodeDuration = zapcore.StringDurationEncoder
	encoder := zapcore.NewConsoleEncoder(enc)
	if c.Type == "json" {
		encoder = zapcore.NewJSONEncoder(enc)
	}
	out := zapcore.Lock(os.Stderr)
	if c.Dir != "" {
		out = zapcore.Lock(logFile{&lumberjack.Logger{Filename: logPath(c), MaxSize: int(max(1, c.FileSize>>20)), MaxBackups: c.FileNum}, c})
	}
	var static []zap.Field
	for _, k := range slices.Sorted(maps.Keys(c.StaticFields)) {
		static = append(static, zap.String(k, c.StaticFields[k]))
	}
	waiting := zap.New(zapcore.NewCore(encoder, out, level)).With(static...)
	queue := newLogQueue(out, cmp.Or(c.MaxQueueSize, config.Default().Log.MaxQueueSize), func(lines uint64) {
		waiting.Error("the log's output stood still, and lines were lost: see who reads it, or raise log.max_queue_size", zap.Uint64("lines", lines))
	})
	return logger{zap.New(zapcore.NewCore(encoder, queue, level)).With(static...), level, waiting}
}

// flush writes what is left of a log before its process ends, if that can be done soon.
func flush(log *zap.Logger) { _ = log.Sync() }

// logFile goes on in a new file at a Sync if its own was moved away or emptied, as logrotate does before it sends SIGHUP.
type logFile struct {
	*lumberjack.Logger
	c config.Log
}

func logPath(c config.Log) string { return filepath.Join(c.Dir, "pgha-agent.log") }

// beginLog makes the log file, if there is to be one, with its permissions: a log shipper may be another user, and lumberjack would let the
// owner alone read it. The files that follow are made like this one.
func beginLog(c config.Log) error {
	if c.Dir == "" {
		return nil
	}
	if err := os.MkdirAll(c.Dir, 0o755); err != nil {
		return err
	}
	file, err := os.OpenFile(logPath(c), os.O_WRONLY|os.O_CREATE, 0o666) //nolint:gosec // the umask has a say, and the user
	if err != nil {
		return err
	}
	if c.Mode != 0 {
		err = file.Chmod(os.FileMode(c.Mode))
	}
	return errors.Join(err, file.Close())
}

func (f logFile) Sync() error {
	if st, err := os.Stat(f.Filename); err == nil && st.Size() > 0 {
		return nil
	}
	return errors.Join(f.Close(), beginLog(f.c))
}

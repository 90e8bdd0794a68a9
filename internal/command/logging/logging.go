// Package logging builds the loggers of pgha's processes from the log section of the configuration, and forwards
// PostgreSQL's own log to them. Every entry passes the redactor. A blocked output never blocks the caller, which may be
// renewing the leader lease.
package logging

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"gopkg.in/natefinch/lumberjack.v2"

	"github.com/pgha/pgha/internal/base/redact"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/config/logformat"
)

// Logger is the logger of a process. A hung disk or an unread pipe does not block its callers (see logQueue).
type Logger struct {
	*zap.Logger
	// Blocking writes to the same output without the queue. It waits for the output and never drops a line.
	Blocking *zap.Logger
	section  *logSection
	recent   *recentLines
}

// New returns a logger that writes text or JSON to standard error or to a rotated file, as c specifies.
func New(c config.Log) Logger {
	s := &logSection{level: zap.NewAtomicLevel()}
	s.set(c)
	waiting := zap.New(logCore{section: s, out: s}, zap.AddCaller())
	defaultSize := config.Default().Log.MaxQueueSize
	queue := newLogQueue(s,
		func() int { return cmp.Or(s.current.Load().MaxQueueSize, defaultSize) },
		func(lines uint64) {
			waiting.Error(
				"log lines were dropped because the log output was blocked; check the log disk or reader, or "+
					"raise log.max_queue_size", zap.Uint64("lines", lines),
			)
		})
	recent := new(recentLines)
	return Logger{zap.New(logCore{section: s, out: queue, recent: recent}, zap.AddCaller()), waiting, s, recent}
}

// NewStderr returns a logger that ignores log.dir. It is for processes other than the agent, which is the only writer
// of the log file.
func NewStderr(c config.Log) *zap.Logger {
	c.Dir = ""
	return New(c).Logger
}

// Flush writes queued lines before the process exits. It waits at most syncTimeout.
func Flush(log *zap.Logger) { _ = log.Sync() }

// logSection holds the log settings in effect and writes to the output that they specify.
type logSection struct {
	level   zap.AtomicLevel
	current atomic.Pointer[logSettings]
}

type logSettings struct {
	config.Log
	format *logformat.Format
	file   *logFile // nil means standard error
}

// Reload applies c. If the new file cannot be created, Reload keeps the previous output, applies the other settings and
// returns the error. It must not be called concurrently.
func (l Logger) Reload(c config.Log) error {
	s := l.section
	old := s.current.Load()
	var err error
	if !sameFile(old.Log, c) {
		if err = CreateFile(c); err != nil {
			c.Dir = old.Dir
			c.Mode = old.Mode
			c.FileNum = old.FileNum
			c.FileSize = old.FileSize
		}
	}
	s.set(c)
	return err
}

func sameFile(a, b config.Log) bool {
	return a.Dir == b.Dir && a.Mode == b.Mode && a.FileNum == b.FileNum && a.FileSize == b.FileSize
}

func (s *logSection) set(c config.Log) {
	_ = s.level.UnmarshalText([]byte(c.Level)) // already validated
	old, next := s.current.Load(), &logSettings{Log: c}
	var err error
	next.format, err = logformat.New(c.Line())
	if err != nil { // commands that only use the store do not validate it
		next.format, _ = logformat.New(logformat.Options{JSON: c.Line().JSON})
	}
	switch {
	case old != nil && sameFile(old.Log, c):
		next.file = old.file
	case c.Dir != "":
		next.file = &logFile{&lumberjack.Logger{
			Filename: logPath(c), MaxSize: int(max(1, c.FileSize>>20)),
			MaxBackups: c.FileNum,
		}, c}
	}
	s.current.Store(next)
	if old != nil && old.file != nil && old.file != next.file {
		go func() { _ = old.file.Close() }() // its disk may be hung
	}
}

// ToStderr reports whether the log is written to standard error.
func (l Logger) ToStderr() bool { return l.section.current.Load().file == nil }

func (s *logSection) Write(line []byte) (int, error) {
	if file := s.current.Load().file; file != nil {
		return file.Write(line)
	}
	return os.Stderr.Write(line)
}

func (s *logSection) Sync() error {
	if file := s.current.Load().file; file != nil {
		return file.Sync()
	}
	return nil
}

// logCore formats each entry with the current format. The cores of zap cannot change their encoder after a reload.
type logCore struct {
	section *logSection
	out     zapcore.WriteSyncer
	recent  *recentLines // may be nil
	fields  []zap.Field
}

func (c logCore) Enabled(level zapcore.Level) bool { return c.section.level.Enabled(level) }
func (c logCore) Sync() error                      { return c.out.Sync() }

func (c logCore) With(fields []zap.Field) zapcore.Core {
	c.fields = slices.Concat(c.fields, fields)
	return c
}

func (c logCore) Check(e zapcore.Entry, checked *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if c.Enabled(e.Level) {
		return checked.AddCore(e, c)
	}
	return checked
}

func (c logCore) Write(e zapcore.Entry, fields []zap.Field) error {
	e.Message, fields = redact.Text(e.Message), slices.Concat(c.fields, fields)
	for i, field := range fields {
		fields[i] = redactField(field)
	}
	line := c.section.current.Load().format.Line(e, fields)
	c.recent.add(line)
	_, err := c.out.Write(line)
	if e.Level > zapcore.ErrorLevel { // the process may be about to exit
		_ = c.Sync()
	}
	return err
}

// redactField returns a text or an error without secrets, and any other field unchanged.
func redactField(f zap.Field) zap.Field {
	if err, ok := f.Interface.(error); ok && f.Type == zapcore.ErrorType {
		f = zap.String(f.Key, fmt.Sprint(err)) // unlike err.Error, this survives a nil pointer
	}
	f.String = redact.Text(f.String)
	return f
}

// logFile reopens its file on Sync if the file was renamed or truncated, as logrotate does before it sends SIGHUP.
type logFile struct {
	*lumberjack.Logger
	c config.Log
}

// logPath returns the file name that existing log shippers and logrotate rules expect (row C-032).
func logPath(c config.Log) string { return filepath.Join(c.Dir, "patroni.log") }

// CreateFile creates the log file, if one is configured, with the configured permissions. A log shipper may run as
// another user, and lumberjack would make the file readable only by its owner. Rotated files inherit the permissions.
func CreateFile(c config.Log) error {
	if c.Dir == "" {
		return nil
	}
	if err := os.MkdirAll(c.Dir, 0o755); err != nil {
		return err
	}
	file, err := os.OpenFile(logPath(c), os.O_WRONLY|os.O_CREATE, 0o666) //nolint:gosec // restricted by the umask and log.mode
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
	return errors.Join(f.Close(), CreateFile(f.c))
}

// recentBytes is how much of its log a process keeps in memory.
const recentBytes = 256 << 10

// recentLines holds the latest lines of a log. The agent cannot read them back from the journal or a container's
// output.
type recentLines struct {
	mu    sync.Mutex
	lines []string
	bytes int
}

func (r *recentLines) add(line []byte) {
	if r == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lines, r.bytes = append(r.lines, string(line)), r.bytes+len(line)
	for r.bytes > recentBytes {
		r.lines, r.bytes = r.lines[1:], r.bytes-len(r.lines[0])
	}
}

// Recent returns the latest lines of the log, oldest first, without those that were written to Blocking.
func (l Logger) Recent() []string {
	if l.recent == nil {
		return nil
	}
	l.recent.mu.Lock()
	defer l.recent.mu.Unlock()
	return slices.Clone(l.recent.lines)
}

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

// Package logging builds the loggers of pgha's processes from the log section of the configuration, and forwards
// PostgreSQL's own log to them. A blocked output never blocks the caller, which may be renewing the leader lease.
package logging

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"gopkg.in/natefinch/lumberjack.v2"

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
	line := c.section.current.Load().format.Line(e, slices.Concat(c.fields, fields))
	c.recent.add(line)
	_, err := c.out.Write(line)
	if e.Level > zapcore.ErrorLevel { // the process may be about to exit
		_ = c.Sync()
	}
	return err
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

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
	"github.com/pgha/pgha/internal/logformat"
)

// Logger is the log of a process. A disk that hangs, or an output that nobody reads, holds up nobody who writes to it (logQueue).
type Logger struct {
	*zap.Logger
	// Blocking is the same log for somebody who has time: it waits for the output, and loses no line.
	Blocking *zap.Logger
	section  *logSection
}

// New builds the logger of section log: plain text or JSON, to standard error or to a file that is rotated.
func New(c config.Log) Logger {
	s := &logSection{level: zap.NewAtomicLevel()}
	s.set(c)
	waiting := zap.New(logCore{section: s, out: s}, zap.AddCaller())
	queue := newLogQueue(s, func() int { return cmp.Or(s.now.Load().MaxQueueSize, config.Default().Log.MaxQueueSize) }, func(lines uint64) {
		waiting.Error("the log's output stood still, and lines were lost: see who reads it, or raise log.max_queue_size", zap.Uint64("lines", lines))
	})
	return Logger{zap.New(logCore{section: s, out: queue}, zap.AddCaller()), waiting, s}
}

// NewStderr is for a process beside the agent, or before it: the file is the agent's alone.
func NewStderr(c config.Log) *zap.Logger {
	c.Dir = ""
	return New(c).Logger
}

// Flush writes what is left of a log before its process ends, if that can be done soon.
func Flush(log *zap.Logger) { _ = log.Sync() }

// logSection is section log as it is in force. It writes to the output that this names.
type logSection struct {
	level zap.AtomicLevel
	now   atomic.Pointer[logSettings]
}

type logSettings struct {
	config.Log
	format *logformat.Format
	file   *logFile // nil: standard error
}

// Reload takes over all of c. If the file cannot be made, the output stays what it was, and the error says why. Calls do not overlap.
func (l Logger) Reload(c config.Log) error {
	s := l.section
	old := s.now.Load()
	var err error
	if !sameFile(old.Log, c) {
		if err = CreateFile(c); err != nil {
			c.Dir, c.Mode, c.FileNum, c.FileSize = old.Dir, old.Mode, old.FileNum, old.FileSize
		}
	}
	s.set(c)
	return err
}

func sameFile(a, b config.Log) bool {
	return a.Dir == b.Dir && a.Mode == b.Mode && a.FileNum == b.FileNum && a.FileSize == b.FileSize
}

func (s *logSection) set(c config.Log) {
	_ = s.level.UnmarshalText([]byte(c.Level)) // which was checked
	old, next := s.now.Load(), &logSettings{Log: c}
	var err error
	if next.format, err = logformat.New(c.Line()); err != nil { // a program that needs the store alone has not checked it
		next.format, _ = logformat.New(logformat.Options{JSON: c.Line().JSON})
	}
	switch {
	case old != nil && sameFile(old.Log, c):
		next.file = old.file
	case c.Dir != "":
		next.file = &logFile{&lumberjack.Logger{Filename: logPath(c), MaxSize: int(max(1, c.FileSize>>20)), MaxBackups: c.FileNum}, c}
	}
	s.now.Store(next)
	if old != nil && old.file != nil && old.file != next.file {
		go func() { _ = old.file.Close() }() // its disk may hang, and be the reason for the change
	}
}

// ToStderr reports whether the log is written to standard error.
func (l Logger) ToStderr() bool { return l.section.now.Load().file == nil }

func (s *logSection) Write(line []byte) (int, error) {
	if file := s.now.Load().file; file != nil {
		return file.Write(line)
	}
	return os.Stderr.Write(line)
}

func (s *logSection) Sync() error {
	if file := s.now.Load().file; file != nil {
		return file.Sync()
	}
	return nil
}

// logCore makes each line by the format of that moment. The cores of zap keep the one that they were made with.
type logCore struct {
	section *logSection
	out     zapcore.WriteSyncer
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
	_, err := c.out.Write(c.section.now.Load().format.Line(e, slices.Concat(c.fields, fields)))
	if e.Level > zapcore.ErrorLevel { // the process may be about to end
		_ = c.Sync()
	}
	return err
}

// logFile goes on in a new file at a Sync if its own was moved away or emptied, as logrotate does before it sends SIGHUP.
type logFile struct {
	*lumberjack.Logger
	c config.Log
}

// logPath is the file that log shippers and logrotate know (row C-032).
func logPath(c config.Log) string { return filepath.Join(c.Dir, "patroni.log") }

// CreateFile makes the log file, if there is to be one, with its permissions: a log shipper may be another user, and lumberjack would let the
// owner alone read it. The files that follow are made like this one.
func CreateFile(c config.Log) error {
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
	return errors.Join(f.Close(), CreateFile(f.c))
}

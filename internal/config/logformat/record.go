package logformat

import (
	"cmp"
	"os"
	"path"
	"strconv"
	"strings"
	"time"

	"go.uber.org/zap/zapcore"
)

// record exposes an entry through the attributes of a Python LogRecord.
type record struct {
	zapcore.Entry
	date  string
	since time.Duration // since the format was parsed
}

// attribute returns a string, an int or a float64. It returns nil if the attribute is unknown or not applicable.
func (r *record) attribute(name string) any {
	level, number := r.level()
	file := r.Caller.File[strings.LastIndexByte(r.Caller.File, '/')+1:]
	switch name {
	case "asctime":
		return r.date
	case "created":
		return float64(r.Time.UnixMicro()) / 1e6
	case "msecs":
		return float64(r.Time.Nanosecond() / 1e6)
	case "relativeCreated":
		return float64(r.since.Microseconds()) / 1e3
	case "levelname":
		return level
	case "levelno":
		return number
	case "message", "msg":
		return r.Message
	case "name":
		return cmp.Or(r.LoggerName, "pgha")
	case "pathname":
		return r.Caller.File
	case "filename":
		return file
	case "module":
		return strings.TrimSuffix(file, ".go")
	case "lineno":
		return r.Caller.Line
	case "funcName":
		return strings.TrimPrefix(path.Ext(r.Caller.Function), ".")
	case "process", "thread": // goroutines are not bound to threads
		return os.Getpid()
	case "processName":
		return "MainProcess"
	case "threadName", "taskName":
		return "MainThread"
	}
	return nil
}

// level returns Python's name and number for the entry's level.
func (r *record) level() (string, int) {
	switch {
	case r.Level < zapcore.InfoLevel:
		return "DEBUG", 10
	case r.Level == zapcore.InfoLevel:
		return "INFO", 20
	case r.Level == zapcore.WarnLevel:
		return "WARNING", 30
	case r.Level == zapcore.ErrorLevel:
		return "ERROR", 40
	}
	return "CRITICAL", 50
}

// convert converts value to the type that the fmt verb requires, as Python does implicitly.
func convert(value any, verb byte) any {
	var number float64
	var text string
	switch v := value.(type) {
	case int:
		number, text = float64(v), strconv.Itoa(v)
	case float64:
		number, text = v, strconv.FormatFloat(v, 'f', -1, 64)
		if !strings.Contains(text, ".") {
			text += ".0"
		}
	default:
		return value
	}
	switch verb {
	case 's':
		return text
	case 'd', 'x', 'X', 'o':
		return int64(number)
	}
	return number
}

package logging

import (
	"bytes"
	"context"
	"io"
	"os"
	"regexp"
	"strconv"
	"strings"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/pgha/pgha/internal/base/redact"
)

// serverLogInterval is the polling interval for the server's log.
const serverLogInterval = 250 * time.Millisecond

// FollowServerLog forwards PostgreSQL's standard error from f to log, so that it appears in a container's output. It
// starts at the current offset of f and returns when ctx is canceled.
func FollowServerLog(ctx context.Context, f *os.File, log *zap.Logger) {
	p := serverLogParser{log: log.Named("postgresql")}
	buf := make([]byte, 64<<10)
	tick := time.NewTicker(serverLogInterval)
	defer tick.Stop()
	for {
		for {
			n, err := f.Read(buf)
			p.write(buf[:n])
			if err != nil || n == 0 {
				break
			}
		}
		p.flush() // the server writes a message and its details together
		at, err := f.Seek(0, io.SeekCurrent)
		if st, serr := f.Stat(); err == nil && serr == nil && st.Size() < at {
			_, _ = f.Seek(0, io.SeekStart) // the file was truncated
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// serverLine matches a PostgreSQL log line: prefix, severity and text. The default log_line_prefix is parsed; any other
// prefix is kept in front of the text.
var serverLine = regexp.MustCompile(
	`^(?:\d{4}-\d\d-\d\d \d\d:\d\d:\d\d\.\d+ \S+ \[(\d+)\] )?(.*?)\b(DEBUG\d?|LOG|INFO|NOTICE|WARNING|ERROR|FATAL|PANIC|DETAIL|HINT|QUERY|CONTEXT|LOCATION|BACKTRACE|STATEMENT):  (.*)$`,
)

// serverLogParser combines a message and its detail lines into one log entry.
type serverLogParser struct {
	log    *zap.Logger
	rest   []byte // an incomplete last line
	level  zapcore.Level
	text   string
	fields []zap.Field
	name   string // the detail that continuation lines extend; empty for the text
	detail string
}

func (p *serverLogParser) write(b []byte) {
	p.rest = append(p.rest, b...)
	for {
		line, after, whole := bytes.Cut(p.rest, []byte("\n"))
		if !whole {
			return
		}
		p.line(string(line))
		p.rest = after
	}
}

func (p *serverLogParser) line(line string) {
	m := serverLine.FindStringSubmatch(line)
	level, isLevel := zapcore.InfoLevel, false
	if m != nil {
		level, isLevel = serverLevel(m[3])
	}
	switch {
	case m == nil && strings.HasPrefix(line, "\t") && p.text != "":
		if p.name != "" {
			p.detail += "\n" + line[1:]
		} else {
			p.text += "\n" + line[1:]
		}
	case m == nil:
		p.flush()
		p.level, p.text = zapcore.InfoLevel, line
	case !isLevel && p.text != "":
		p.endDetail()
		p.name, p.detail = strings.ToLower(m[3]), m[4]
	default:
		p.flush()
		p.level, p.text = level, m[2]+m[4]
		if m[4] == "the database system is starting up" || m[4] == "the database system is shutting down" {
			p.level = zapcore.DebugLevel // caused by the agent's frequent polling
		}
		if pid, err := strconv.Atoi(m[1]); err == nil {
			p.fields = []zap.Field{zap.Int("pid", pid)}
		}
	}
}

func (p *serverLogParser) endDetail() {
	if p.name != "" {
		p.fields = append(p.fields, zap.String(p.name, p.detail))
	}
	p.name = ""
}

func (p *serverLogParser) flush() {
	p.endDetail()
	if p.text != "" {
		parts := []string{p.text}
		for _, field := range p.fields {
			parts = append(parts, field.String)
		}
		parts = redact.ServerMessage(parts...)
		for i := range p.fields {
			p.fields[i].String = parts[i+1]
		}
		p.log.Log(p.level, parts[0], p.fields...)
	}
	p.text, p.fields = "", nil
}

// serverLevel maps a PostgreSQL severity to a log level. ok is false for a label such as DETAIL, which continues the
// previous message.
func serverLevel(severity string) (level zapcore.Level, ok bool) {
	switch strings.TrimRight(severity, "12345") {
	case "DEBUG":
		return zapcore.DebugLevel, true
	case "LOG", "INFO", "NOTICE":
		return zapcore.InfoLevel, true
	case "WARNING":
		return zapcore.WarnLevel, true
	case "ERROR", "FATAL", "PANIC":
		return zapcore.ErrorLevel, true
	}
	return zapcore.InfoLevel, false
}

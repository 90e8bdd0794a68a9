package logformat

import (
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

func entry(logger string) zapcore.Entry {
	return zapcore.Entry{
		Level: zapcore.WarnLevel, Time: time.Date(2026, 3, 7, 4, 5, 6, 78_900_000, time.FixedZone("CET", 3600)),
		LoggerName: logger, Message: "100% up",
		Caller: zapcore.EntryCaller{
			Defined: true, File: "pgha/internal/agent/note.go", Line: 42,
			Function: "pgha/internal/agent.(*Agent).note",
		},
	}
}

func line(t *testing.T, o Options, e zapcore.Entry, fields ...zap.Field) string {
	t.Helper()
	f, err := New(o)
	if err != nil {
		t.Fatalf("%+v: %v", o, err)
	}
	text, whole := strings.CutSuffix(string(f.Line(e, fields)), "\n")
	if !whole {
		t.Errorf("%+v: %q has no trailing newline", o, text)
	}
	return text
}

// The expected lines are the output of Python 3.11 and python-json-logger 2.0 for the same record, except for the file
// extension.
func TestLine_MatchesPython(t *testing.T) {
	for _, c := range []struct {
		o    Options
		want string
	}{
		{Options{}, "2026-03-07 04:05:06,078 WARNING: 100% up"},
		{Options{DateFormat: "%Y-%m-%d %H:%M:%S %z"}, "2026-03-07 04:05:06 +0100 WARNING: 100% up"},
		{
			Options{DateFormat: "%a %b %e %T %Z|%F|%j|%-d|%y %I%p|%s|%%"},
			"Sat Mar  7 04:05:06 CET|2026-03-07|066|7|26 04AM|1772852706|% WARNING: 100% up",
		},
		{
			Options{Format: "%(asctime)s.%(msecs)03dZ %(message)s", DateFormat: "%Y-%m-%dT%H:%M:%S"},
			"2026-03-07T04:05:06.078Z 100% up",
		},
		{Options{Format: "[%(process)d]: %(message)s "}, fmt.Sprintf("[%d]: 100%% up ", os.Getpid())},
		{
			Options{Format: "%(levelname)-9s|%(levelname).1s|%(levelno)5s|%(created).2f|%(msecs)s|5%%"},
			"WARNING  |W|   30|1772852706.08|78.0|5%",
		},
		{
			Options{Format: "[%(pathname)s:%(lineno)d - %(funcName)s] %(module)s %(filename)s"},
			"[pgha/internal/agent/note.go:42 - note] note note.go",
		},
		{Options{JSON: true}, `{"asctime":"2026-03-07 04:05:06,078","levelname":"WARNING","message":"100% up"}`},
		{Options{JSON: true, Format: "%(lineno)d %(nothing)s"}, `{"lineno":42,"nothing":null}`},
		{
			Options{
				JSON: true, Format: `["message",{"asctime":"@timestamp"},{"levelname":"level"}]`, DateFormat: "%T",
				Static: map[string]string{"app": "db"},
			},
			`{"message":"100% up","@timestamp":"04:05:06","level":"WARNING","app":"db"}`,
		},
		{Options{JSON: true, Format: "message, levelname: level"}, `{"message":"100% up","level":"WARNING"}`},
	} {
		if got := line(t, c.o, entry("")); got != c.want {
			t.Errorf("%+v:\n got %s\nwant %s", c.o, got, c.want)
		}
	}
}

func TestLine_KeepsAllFields(t *testing.T) {
	fields := []zap.Field{zap.String("name", "a"), zap.Duration("took", time.Second)}
	for _, c := range []struct {
		o    Options
		want string
	}{
		{Options{Format: "<%(message)s>"}, `<etcd: 100% up {"name": "a", "took": "1s"}>`},
		{Options{Format: "%(name)s <%(message)s>"}, `etcd <100% up {"name": "a", "took": "1s"}>`},
		{Options{JSON: true, Format: "message"}, `{"message":"100% up","logger":"etcd","name":"a","took":"1s"}`},
		{
			Options{JSON: true, Format: "name", Static: map[string]string{"took": "x"}},
			`{"name":"etcd","took":"x","pgha_name":"a","pgha_took":"1s"}`,
		},
	} {
		if got := line(t, c.o, entry("etcd"), fields...); got != c.want {
			t.Errorf("%+v:\n got %s\nwant %s", c.o, got, c.want)
		}
	}
}

func TestNew_RejectsInvalidFormat(t *testing.T) {
	for want, o := range map[string]Options{
		"unknown attribute mesage": {Format: "%(mesage)s"},
		"message is not a number":  {Format: "%(message)d"},
		"after each %":             {Format: "%(asctime) %(message)s"},
		"needs log.type: json":     {Format: `["message"]`},
		"expected a list":          {JSON: true, Format: "[[message]]"},
		"strftime":                 {DateFormat: "%Y %"},
	} {
		if _, err := New(o); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: got %v, want %q", o, err, want)
		}
	}
}

// Any accepted format must produce lines without fmt error markers, and valid JSON.
func FuzzFormat(f *testing.F) {
	f.Add(Default, "%F")
	f.Add("%(msecs)+08.3e %(lineno)#x %(process)r %(created)i", "")
	f.Add("[message, {asctime: ts}]", "%c")
	f.Fuzz(func(t *testing.T, format, date string) {
		if f, err := New(Options{Format: format, DateFormat: date}); err == nil && !strings.Contains(format+date, "!") {
			if got := string(f.Line(entry(""), nil)); strings.Contains(got, "%!") {
				t.Errorf("got %s", got)
			}
		}
		if f, err := New(Options{JSON: true, Format: format, DateFormat: date}); err == nil &&
			!json.Valid(f.Line(entry("a"), nil)) {
			t.Errorf("got %s", f.Line(entry("a"), nil))
		}
	})
}

// Package logformat formats log lines according to Patroni's log.format and log.dateformat settings (rows C-028 and
// C-029). The documentation of Python's logging package defines the attribute names.
//
// Unlike a Python log record, a pgha entry has structured fields, such as a rule, its reason or WAL positions. In text
// format they follow the message as a JSON object. In JSON format they are additional keys.
package logformat

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/lestrrat-go/strftime"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	yaml "go.yaml.in/yaml/v3"

	"github.com/pgha/pgha/internal/base/safetext"
	"github.com/pgha/pgha/internal/base/yamldoc"
)

// Default is Patroni's default format.
const Default = "%(asctime)s %(levelname)s: %(message)s"

// Options describe the format of a line. The zero value is Patroni's default.
type Options struct {
	// JSON writes each line as an object with one key per attribute in Format.
	JSON bool
	// Format is a format string like Default. With JSON it may also be a YAML flow list: [message, {asctime:
	// "@timestamp"}].
	Format string
	// DateFormat is the strftime format of asctime, in local time. The default looks like 2006-01-02 15:04:05,000.
	DateFormat string
	// Static holds fields that are added to every JSON object.
	Static map[string]string
}

// Format formats log entries. It is safe for concurrent use.
type Format struct {
	json    bool
	parts   []part
	static  []zap.Field
	date    func(time.Time) string
	encoder zapcore.Encoder // encodes only the fields
	began   time.Time
}

// part is an attribute reference or literal text in a format.
type part struct {
	name string
	// text is the attribute's key in JSON format and its fmt verb in text format. If name is empty, it is the literal
	// text.
	text string
}

// New parses the options. The error describes the expected syntax of Format or DateFormat.
func New(o Options) (*Format, error) {
	f := &Format{
		json: o.JSON, began: time.Now(),
		date: func(t time.Time) string { return t.Format("2006-01-02 15:04:05,000") },
	}
	if o.DateFormat != "" {
		date, err := strftime.New(o.DateFormat, strftime.WithUnixSeconds('s'), strftime.WithMicroseconds('f'))
		if err != nil {
			return nil, errors.New("expected a strftime format, such as '%Y-%m-%d %H:%M:%S %z'")
		}
		f.date = date.FormatString
	}
	fields := zapcore.EncoderConfig{
		EncodeTime:     zapcore.ISO8601TimeEncoder,
		EncodeDuration: zapcore.StringDurationEncoder,
	}
	read := readText
	f.encoder = zapcore.NewConsoleEncoder(fields)
	if o.JSON {
		read, f.encoder = readKeys, zapcore.NewJSONEncoder(fields)
		for _, key := range slices.Sorted(maps.Keys(o.Static)) {
			f.static = append(f.static, zap.String(key, o.Static[key]))
		}
	}
	var err error
	if f.parts, err = read(cmp.Or(o.Format, Default)); err != nil {
		return nil, err
	}
	return f, nil
}

// directive matches every percent sign. A valid directive has a name, optional flags, width and precision, and a
// conversion.
var directive = regexp.MustCompile(`%(?:%|\((\w+)\)([-#0 +]*\d{0,3}(?:\.\d{1,3})?)([sradifFeEgGxXo]))?`)

func readText(format string) (parts []part, err error) {
	if !strings.Contains(format, "%(") {
		return nil, fmt.Errorf("expected a format string such as '%s'; a list needs log.type: json", Default)
	}
	between := directive.Split(format, -1)
	for i, m := range directive.FindAllStringSubmatch(format, -1) {
		name := m[1]
		flags := m[2]
		conversion := m[3]
		value := new(record).attribute(name)
		_, isText := value.(string)
		asText := strings.Contains("sra", conversion)
		p := part{name, "%" + flags + strings.NewReplacer("r", "s", "a", "s", "i", "d").Replace(conversion)}
		switch {
		case m[0] == "%%":
			p = part{text: "%"}
		case name == "":
			return nil, errors.New("expected a name and a conversion after each %, as in %(message)s; write %% for " +
				"a literal percent sign")
		case value == nil:
			return nil, fmt.Errorf("unknown attribute %s: use asctime, levelname, message, name, process, module, "+
				"funcName, lineno or similar", name)
		case isText && !asText:
			return nil, fmt.Errorf("%s is not a number: use %%(%[1]s)s", name)
		}
		parts = append(parts, part{text: between[i]}, p)
	}
	return append(parts, part{text: between[len(between)-1]}), nil
}

var formatKey = regexp.MustCompile(`%\((\w+)\)`)

func readKeys(format string) (parts []part, err error) {
	if strings.Contains(format, "%(") {
		for _, m := range formatKey.FindAllStringSubmatch(format, -1) {
			parts = append(parts, part{m[1], m[1]})
		}
		return parts, nil
	}
	// an environment variable may omit the brackets
	if !strings.HasPrefix(strings.TrimSpace(format), "[") && !strings.HasPrefix(strings.TrimSpace(format), "-") {
		format = "[" + format + "]"
	}
	wrong := errors.New("expected a list of attribute names, each with an optional key: [message, levelname: level]")
	doc, err := yamldoc.Parse([]byte(format))
	if err != nil || doc.Err() != nil || doc.Root.Kind != yaml.SequenceNode {
		return nil, wrong
	}
	for _, item := range doc.Root.Content {
		keys := map[string]string{}
		if item.Kind == yaml.SequenceNode {
			return nil, wrong
		}
		if item.Kind == yaml.ScalarNode {
			keys[item.Value] = ""
		}
		for pair := range slices.Chunk(item.Content, 2) {
			if pair[1].Kind != yaml.ScalarNode {
				return nil, wrong
			}
			keys[pair[0].Value] = pair[1].Value
			if pair[1].Tag == yamldoc.Null {
				keys[pair[0].Value] = ""
			}
		}
		for _, name := range slices.Sorted(maps.Keys(keys)) {
			parts = append(parts, part{name, cmp.Or(keys[name], name)})
		}
	}
	if len(parts) == 0 {
		return readKeys(Default)
	}
	return parts, nil
}

// Line returns the formatted entry with its fields and a trailing newline.
func (f *Format) Line(e zapcore.Entry, fields []zap.Field) []byte {
	r := &record{Entry: e, date: f.date(e.Time), since: e.Time.Sub(f.began)}
	// Always show the component name, because PostgreSQL's messages appear in the same log.
	unnamed := e.LoggerName != "" && !slices.ContainsFunc(f.parts, func(p part) bool { return p.name == "name" })
	if f.json {
		if unnamed {
			fields = append([]zap.Field{zap.String("logger", e.LoggerName)}, fields...)
		}
		return []byte(f.encode(f.object(r, fields)) + "\n")
	}
	if unnamed {
		r.Message = e.LoggerName + ": " + r.Message
	}
	if more := f.encode(fields); more != "" {
		r.Message += " " + more
	}
	r.Message = safetext.Escape(r.Message) // it may quote PostgreSQL's log, and the log may be read on a terminal
	var line []byte
	for _, p := range f.parts {
		if p.name == "" {
			line = append(line, p.text...)
		} else {
			line = fmt.Appendf(line, p.text, convert(r.attribute(p.name), p.text[len(p.text)-1]))
		}
	}
	return append(line, '\n')
}

// object returns the keys of a JSON line. User-defined keys take precedence, so a conflicting field gets the prefix
// pgha_.
func (f *Format) object(r *record, fields []zap.Field) []zap.Field {
	var all []zap.Field
	for _, p := range f.parts {
		all = append(all, zap.Any(p.text, r.attribute(p.name)))
	}
	all = append(all, f.static...)
	users := len(all)
	for _, field := range fields {
		if slices.ContainsFunc(all[:users], func(u zap.Field) bool { return u.Key == field.Key }) {
			field.Key = "pgha_" + field.Key
		}
		all = append(all, field)
	}
	return all
}

func (f *Format) encode(fields []zap.Field) string {
	b, err := f.encoder.EncodeEntry(zapcore.Entry{}, fields)
	if err != nil {
		return err.Error()
	}
	defer b.Free()
	return strings.TrimSuffix(b.String(), "\n")
}

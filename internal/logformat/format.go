// Package logformat writes the lines of a log as Patroni's settings log.format and log.dateformat describe them (rows C-028 and C-029).
// Those are made for Python's package logging, whose documentation says what the names mean.
//
// An entry of pgha has fields that a record of Python has not: the rule, its reason, positions. In text they follow the message, as a
// JSON object. In JSON they are further keys.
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
)

// Default is Patroni's format.
const Default = "%(asctime)s %(levelname)s: %(message)s"

// Options describe a line. The zero value is Patroni's own.
type Options struct {
	// JSON: a line is an object, with a key for each name in Format.
	JSON bool
	// Format is a text like Default. For JSON it may be a list, as YAML has it in one line: [message, {asctime: "@timestamp"}].
	Format string
	// DateFormat is asctime, as for strftime. Empty: 2006-01-02 15:04:05,000. It is the local time.
	DateFormat string
	// Static are added to each object.
	Static map[string]string
}

// Format makes lines. It is safe for concurrent use.
type Format struct {
	json    bool
	parts   []part
	static  []zap.Field
	date    func(time.Time) string
	encoder zapcore.Encoder // of the fields alone
	began   time.Time
}

// part is a name in a format, or the text between two.
type part struct {
	name string
	// text is the name's key in JSON, its verb for package fmt in text, and without a name the text itself.
	text string
}

// New reads the options. An error says what is wanted in the place of Format or of DateFormat.
func New(o Options) (*Format, error) {
	f := &Format{json: o.JSON, began: time.Now(), date: func(t time.Time) string { return t.Format("2006-01-02 15:04:05,000") }}
	if o.DateFormat != "" {
		date, err := strftime.New(o.DateFormat, strftime.WithUnixSeconds('s'), strftime.WithMicroseconds('f'))
		if err != nil {
			return nil, errors.New("want a format of strftime, such as '%Y-%m-%d %H:%M:%S %z'")
		}
		f.date = date.FormatString
	}
	fields := zapcore.EncoderConfig{EncodeTime: zapcore.ISO8601TimeEncoder, EncodeDuration: zapcore.StringDurationEncoder}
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

// directive is whatever begins with a percent sign. A good one has a name, flags with width and precision, and a conversion.
var directive = regexp.MustCompile(`%(?:%|\((\w+)\)([-#0 +]*\d{0,3}(?:\.\d{1,3})?)([sradifFeEgGxXo]))?`)

func readText(format string) (parts []part, err error) {
	if !strings.Contains(format, "%(") {
		return nil, fmt.Errorf("want a text such as '%s'; a list needs log.type: json", Default)
	}
	between := directive.Split(format, -1)
	for i, m := range directive.FindAllStringSubmatch(format, -1) {
		name, flags, conversion := m[1], m[2], m[3]
		value := new(record).attribute(name)
		_, isText := value.(string)
		asText := strings.Contains("sra", conversion)
		p := part{name, "%" + flags + strings.NewReplacer("r", "s", "a", "s", "i", "d").Replace(conversion)}
		switch {
		case m[0] == "%%":
			p = part{text: "%"}
		case name == "":
			return nil, errors.New("want a name and a conversion after each %, as in %(message)s; %% is the sign itself")
		case value == nil:
			return nil, fmt.Errorf("a line has no %s: want asctime, levelname, message, name, process, module, funcName, lineno or the like", name)
		case isText && !asText:
			return nil, fmt.Errorf("%s is no number: want %%(%[1]s)s", name)
		}
		parts = append(parts, part{text: between[i]}, p)
	}
	return append(parts, part{text: between[len(between)-1]}), nil
}

func readKeys(format string) (parts []part, err error) {
	if strings.Contains(format, "%(") {
		for _, m := range regexp.MustCompile(`%\((\w+)\)`).FindAllStringSubmatch(format, -1) {
			parts = append(parts, part{m[1], m[1]})
		}
		return parts, nil
	}
	if !strings.HasPrefix(strings.TrimSpace(format), "[") && !strings.HasPrefix(strings.TrimSpace(format), "-") { // a variable may do without
		format = "[" + format + "]"
	}
	wrong := errors.New("want a list of names, each alone or with its key: [message, levelname: level]")
	var items []yaml.Node
	if yaml.Unmarshal([]byte(format), &items) != nil {
		return nil, wrong
	}
	for _, item := range items {
		var name string
		var keys map[string]string
		if item.Decode(&name) == nil {
			keys = map[string]string{name: name}
		} else if item.Decode(&keys) != nil {
			return nil, wrong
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

// Line is an entry with its fields, and the end of the line.
func (f *Format) Line(e zapcore.Entry, fields []zap.Field) []byte {
	r := &record{Entry: e, date: f.date(e.Time), since: e.Time.Sub(f.began)}
	// Which part of pgha speaks is told in any case: one of them is PostgreSQL.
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

// object are the keys of a line. Those of the user mean what the user says, so a field of the same name makes way.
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

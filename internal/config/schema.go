package config

import (
	"cmp"
	"fmt"
	"math"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/base/versions"
)

// setting is one row of the schema, bound to its field. The schema is the struct tags of Config, Dynamic and their
// sections; docs/development/settings.md describes the tags. A section is a setting too.
type setting struct {
	path, key string
	field     reflect.Value
	tag       reflect.StructTag
	parent    *setting
	// fallback, least and most are the default and the range, as a user would write them. Each may be empty.
	fallback, least, most string
}

// Values of the tag flags.
const (
	flagLenient = "lenient" // in a member's file, an invalid value is a mistake and the default applies
	flagStrict  = "strict"  // in /config, an invalid value rejects the whole configuration
	flagClamp   = "clamp"   // in /config, a number outside the range becomes the nearest limit
	// flagEditable allows the web UI to change the setting. Never set it for one that names a command, a library, a
	// file or a host, or that affects authentication: a stolen session must not be able to run code on a member.
	flagEditable     = "editable"
	flagRequired     = "required"
	flagHidden       = "hidden"       // messages omit the value, which could be a misplaced secret
	flagAliasesFirst = "aliasesFirst" // in /config, the aliases take precedence over the key
)

// bind returns the section at path whose settings are the fields of the struct that target points to.
func bind(path string, target any) setting {
	return setting{path: path, field: reflect.ValueOf(target).Elem()}
}

// children returns the settings of a section in order. Those of a nil section are bound to a temporary value.
func (s setting) children() (rows []setting) {
	v := s.field
	if v.Kind() == reflect.Pointer && v.IsNil() {
		v = reflect.New(v.Type().Elem())
	}
	v = reflect.Indirect(v)
	if v.Kind() != reflect.Struct {
		return nil
	}
	for f, value := range v.Fields() {
		key := f.Tag.Get("yaml")
		row := setting{path: join(s.path, key), key: key, field: value, tag: f.Tag, parent: &s}
		switch key {
		case "", "-":
		case ",inline":
			row.path = s.path
			rows = append(rows, row.children()...)
		default:
			row.fallback = f.Tag.Get("default")
			row.least, row.most, _ = strings.Cut(f.Tag.Get("range"), "..")
			rows = append(rows, row)
		}
	}
	return rows
}

// all returns the settings of a section and of the sections within it, each section before its settings.
func (s setting) all() (rows []setting) {
	for _, child := range s.children() {
		rows = append(append(rows, child), child.all()...)
	}
	return rows
}

// section returns the path of the section that contains the setting.
func (s setting) section() string { return s.parent.path }

// list returns the comma-separated items of a tag.
func (s setting) list(tag string) []string {
	return strings.FieldsFunc(s.tag.Get(tag), func(r rune) bool { return r == ',' })
}

// has reports whether the setting, or a section that contains it, has a flag.
func (s setting) has(flag string) bool {
	return slices.Contains(s.list("flags"), flag) || s.parent != nil && s.parent.has(flag)
}

// names returns the keys under which the setting may be given, in order of precedence.
func (s setting) names() []string {
	if s.has(flagAliasesFirst) {
		return append(s.list("alias"), s.key)
	}
	return append([]string{s.key}, s.list("alias")...)
}

// variables returns the names of the setting's environment variables. For a section, a name that ends in an underscore
// is the prefix of the variables of its settings.
func (s setting) variables() (names []string) {
	if s.tag.Get("env") != "" || s.parent == nil {
		return s.list("env")
	}
	for _, prefix := range s.parent.variables() {
		switch {
		case !strings.HasSuffix(prefix, "_"):
		case s.children() != nil:
			names = append(names, prefix+strings.ToUpper(s.key)+"_")
		default:
			names = append(names, prefix+strings.ToUpper(s.key))
		}
	}
	return names
}

// find returns the setting that has key among its names.
func find(rows []setting, key string) (setting, bool) {
	if i := slices.IndexFunc(rows, func(s setting) bool { return slices.Contains(s.names(), key) }); i >= 0 {
		return rows[i], true
	}
	return setting{}, false
}

// setDefaults sets all settings of a section that have a default.
func (s setting) setDefaults() {
	for _, row := range s.all() {
		if row.fallback != "" {
			row.set(row.fallback)
		}
	}
}

// set stores a single value. It returns false and changes nothing if the value has the wrong type or is out of range.
// Text is stored even if it is not valid, because only some programs need it to be; see valid.
func (s setting) set(text string) bool {
	for i, spellings := range s.list("values") {
		if names := strings.Split(spellings, "|"); slices.Contains(names, strings.ToLower(strings.TrimSpace(text))) {
			if s.field.Kind() == reflect.String {
				s.field.SetString(names[0])
			} else {
				s.store(float64(i))
			}
			return true
		}
	}
	switch parse := s.valueType().parse; {
	case s.tag.Get("values") != "":
		return false
	case parse == nil:
		s.field.SetString(text)
	default:
		n, ok := parse(text)
		if !ok || n != s.nearest(n) {
			return false
		}
		s.store(n)
	}
	return true
}

// store sets a numeric field. A boolean counts as 0 or 1.
func (s setting) store(n float64) {
	switch {
	case s.field.CanInt():
		s.field.SetInt(int64(n))
	case s.field.CanUint():
		s.field.SetUint(uint64(n))
	default:
		s.field.SetBool(n != 0)
	}
}

// round stores the valid number that is nearest to an invalid one, if that only drops a fraction or the setting has
// flagClamp. It reports whether it has stored a number.
func (s setting) round(text string) bool {
	t := s.valueType()
	if t.parse == nil || s.choices() != nil {
		return false
	}
	n, ok := t.parse(text)
	isFraction := math.Abs(n-s.nearest(n)) < t.step()
	if !ok || !isFraction && !s.has(flagClamp) {
		return false
	}
	s.store(s.nearest(n))
	return true
}

// nearest drops the fraction of a number, and limits it to the range of the setting.
func (s setting) nearest(n float64) float64 {
	t := s.valueType()
	n = max(-t.limit, min(math.Trunc(n/t.step())*t.step(), t.limit))
	if least, ok := t.parse(cmp.Or(s.least, t.least)); ok {
		n = max(n, least)
	}
	if most, ok := t.parse(cmp.Or(s.most, t.most)); ok {
		n = min(n, most)
	}
	return n
}

// valid reports whether text is a valid value of a text setting, or a valid item of a list.
func (s setting) valid(text string) bool {
	valid := s.valueType().valid
	return valid == nil || valid(text)
}

// format returns a single value as a user would write it.
func (s setting) format() string {
	switch v := s.field.Interface().(type) {
	case time.Duration:
		return strconv.FormatFloat(v.Seconds(), 'f', -1, 64)
	case bool:
		switch names := s.choices(); {
		case names == nil:
		case v:
			return names[1]
		default:
			return names[0]
		}
	}
	return fmt.Sprint(s.field.Interface())
}

// choices returns the values of an enumeration, without their other spellings.
func (s setting) choices() (names []string) {
	for _, spellings := range s.list("values") {
		name, _, _ := strings.Cut(spellings, "|")
		names = append(names, name)
	}
	return names
}

// want returns the remedy for an invalid value. The file, /config, the chart and the operator all use it.
func (s setting) want() string {
	if names := s.choices(); names != nil {
		return "expected " + pgoptions.AnyOf(names)
	}
	text := "expected " + s.valueType().accepts + s.rangeText()
	if example := s.tag.Get("example"); example != "" {
		text += ", e.g. " + example
	}
	return text
}

// rangeText returns the range as the end of a sentence, or "" if the setting has none.
func (s setting) rangeText() string {
	t := s.valueType()
	switch least, most := cmp.Or(s.least, t.least), cmp.Or(s.most, t.most); {
	case most != "":
		return ", from " + least + " to " + most
	case least != "":
		return ", at least " + least
	}
	return ""
}

// valueType defines the syntax of a single value.
type valueType struct {
	// accepts describes the valid values, after the word "expected".
	accepts string
	// parse is nil for text. Otherwise it returns the number that the field stores.
	parse func(text string) (n float64, ok bool)
	// unit is the smallest difference between two values; zero means 1. limit is the highest absolute value.
	unit, limit float64
	// least and most are the range of a setting that has no tag range.
	least, most string
	// valid is nil if all text is valid.
	valid func(text string) bool
}

func (t valueType) step() float64 { return max(t.unit, 1) }

// typeName returns the tag type, or else the name that follows from the Go type of the field.
func (s setting) typeName() string {
	if name := s.tag.Get("type"); name != "" {
		return name
	}
	t := s.field.Type()
	switch {
	case t == reflect.TypeFor[time.Duration](), t == reflect.TypeFor[*time.Duration]():
		return "duration"
	case t == reflect.TypeFor[Bytes]():
		return "size"
	case t.Kind() == reflect.Pointer:
		t = t.Elem()
	}
	return t.Kind().String()
}

func (s setting) valueType() valueType {
	if t := numericType(s.typeName()); t.parse != nil {
		return t
	}
	return textType(s.typeName())
}

// numericType returns the zero value for a name that is not a numeric type.
func numericType(name string) valueType {
	const (
		largest = math.MaxInt32 << 20
		longest = float64(pgoptions.Longest)
		second  = float64(time.Second)
	)
	switch name {
	case "bool":
		return valueType{accepts: "true or false", parse: parseFlag, limit: 1}
	case "int":
		return valueType{accepts: "a whole number", parse: numeric(parseInt), limit: largest}
	case "decimal":
		return valueType{accepts: "a whole number", parse: numeric(strconv.Atoi), limit: largest}
	case "port":
		return valueType{accepts: "a port", parse: numeric(parseInt), limit: largest, least: "1", most: "65535"}
	case "version":
		return valueType{
			accepts: "a major version", parse: numeric(strconv.Atoi), limit: largest,
			least: strconv.Itoa(versions.OldestPostgreSQL), most: "99",
		}
	case "size":
		bytes := func(text string) (int64, error) { return pgoptions.ParseBytes(text, 1) }
		return valueType{accepts: "a size such as 16777216 or 16MB", parse: numeric(bytes), limit: 1 << 60}
	case "duration":
		return valueType{
			accepts: "a number of seconds or a time such as 700ms or 5min", parse: numeric(pgoptions.ParseDuration),
			limit: longest,
		}
	case "prewarm":
		return valueType{accepts: "true, false or a number of seconds", parse: parsePrewarm, limit: longest}
	// Patroni reads the next three from /config as JSON numbers, without a unit (C-145).
	case "number":
		return valueType{accepts: "a whole number", parse: jsonNumber(1), limit: largest}
	case "bytes":
		return valueType{accepts: "a number of bytes without a unit (1MB is 1048576)", parse: jsonNumber(1), limit: largest}
	case "seconds":
		return valueType{
			accepts: "a whole number of seconds without a unit", parse: jsonNumber(second), unit: second, limit: longest,
		}
	}
	return valueType{}
}

var (
	nameText         = regexp.MustCompile(`^[^/[:cntrl:]]+$`)
	pathText         = regexp.MustCompile(`^[^[:cntrl:]]*$`)
	identifierText   = regexp.MustCompile(`^\w{1,63}$`)
	roleTemplateText = regexp.MustCompile(`\{role\}`)
	segmentText      = regexp.MustCompile(`^[0-9A-F]{24}$`)
)

// textType returns the zero value for a name that is not a type of restricted text.
func textType(name string) valueType {
	text := func(valid func(string) bool, accepts string) valueType {
		return valueType{accepts: accepts, valid: valid}
	}
	switch name {
	case "path":
		return text(filepath.IsAbs, "an absolute path")
	case "program":
		return text(validProgram, "a program name or an absolute path")
	case "hostPort":
		return text(validHostPort, "host:port")
	case "endpoint":
		return text(validEndpoint, "host:port")
	case "listen":
		return text(validListen, "host:port")
	case "address":
		return text(validAddress, "a single address that others can connect to, as host:port")
	case "network":
		return text(validNetwork, "a host name, an address or a network")
	case "host":
		return text(validHost, "a host name or an IP address, without a port")
	case "vip":
		return text(ValidVIP, "a valid IP address")
	case "dnsName":
		return text(ValidDNSName, "a valid host name")
	case "url":
		return text(IsHTTPURL, "a URL that begins with http:// or https://")
	case "scope":
		return text(nameText.MatchString, "a name without slashes or control characters")
	case "namespace":
		return text(pathText.MatchString, "a path without control characters")
	case "member": // the name is used in keys and in synchronous_standby_names
		return text(validMemberName, `a unique name without / , * " or surrounding spaces, and not a reserved one`)
	case "role":
		return text(identifierText.MatchString, "letters, digits and underscores")
	case "roleSecret":
		return text(roleTemplateText.MatchString, "a name that contains {role}")
	case "segment":
		return text(segmentText.MatchString, "the name of a WAL segment, in quotes")
	case "requireAuth":
		return text(validRequireAuth,
			"methods such as scram-sha-256,md5,password,none, or excluded methods such as !password")
	}
	return valueType{}
}

func numeric[T ~int | ~int64](parse func(string) (T, error)) func(string) (float64, bool) {
	return func(text string) (float64, bool) {
		n, err := parse(strings.TrimSpace(text))
		return float64(n), err == nil
	}
}

func jsonNumber(unit float64) func(string) (float64, bool) {
	return func(text string) (float64, bool) {
		n, err := strconv.ParseFloat(strings.TrimSpace(text), 64)
		return n * unit, err == nil && !math.IsNaN(n)
	}
}

func parseFlag(text string) (float64, bool) {
	on, err := pgoptions.ParseBool(text)
	if on {
		return 1, true
	}
	return 0, err == nil
}

// parsePrewarm parses a duration, or a boolean that stands for 15 s or zero.
func parsePrewarm(text string) (float64, bool) {
	if d, err := pgoptions.ParseDuration(text); err == nil {
		return float64(d), true
	}
	n, ok := parseFlag(text)
	return n * float64(15*time.Second), ok
}

// WaitForRestart returns the paths of the settings that differ between the configuration that the agent started with
// and the next one, and that take effect only when the agent restarts.
func WaitForRestart(started, next *Config) (paths []string) {
	// Without bin_dir in the file, the directory is detected. A failed detection is not a change.
	wanted := *next
	wanted.PostgreSQL.BinDir = cmp.Or(next.PostgreSQL.BinDir, started.PostgreSQL.BinDir)

	before := bind("", started).all()
	for i, s := range bind("", &wanted).all() {
		if s.tag.Get("reload") == "restart" && !reflect.DeepEqual(before[i].field.Interface(), s.field.Interface()) {
			paths = append(paths, s.path)
		}
	}
	return paths
}

package config

import (
	"cmp"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgoptions"
)

// decoder fills structs from nodes according to their tags, and collects all problems instead of stopping at the first.
//
// The tags yaml:"name" and alias:"other,names" name a key. config:"gucs" marks a map whose keys are case-insensitive
// PostgreSQL parameters, config:"lines" a list whose items may contain commas, and config:"textOrList" a string that
// may be given as a list. The tag reload is described at reloadLive.
type decoder struct {
	problems Problems
	// ignored lists settings that are known and have no effect.
	ignored []string
	// ignoredKeys maps the paths of such settings to the reason.
	ignoredKeys map[string]string
	origins     map[string]string
	// mistakes lists unknown keys. They are reported, and the rest of the file applies.
	mistakes Problems
	// unknownKey is called for each unknown key, with the valid keys of its section.
	unknownKey func(section, key string, n *node, siblings []string)
}

func newDecoder() *decoder {
	d := &decoder{origins: map[string]string{}}
	d.unknownKey = func(section, key string, n *node, siblings []string) {
		path, want := join(section, key), unknownKey(section, key, inFile, siblings)
		switch {
		case want != "":
		case n.kind == mapNode && (strings.HasPrefix(path, "postgresql.") || strings.HasPrefix(path, "bootstrap.")):
			want = "unknown section: add a command if it is a custom method, otherwise remove it"
		default:
			want = "unknown key: remove it"
		}
		problem := Problem{Path: path, Want: want, Origin: n.origin}
		// No other program reads these sections, so it must be a typo.
		if strings.HasPrefix(path, "pgha.") || section == dataSourcePath {
			d.problems = append(d.problems, problem)
			return
		}
		d.mistakes = append(d.mistakes, problem)
	}
	return d
}

func (d *decoder) bad(path string, n *node, want string) {
	d.problems = append(d.problems, Problem{Path: path, Value: n.describe(), Want: want, Origin: n.origin})
}

// hasMethods is implemented by sections in which users define custom methods under arbitrary names.
type hasMethods interface {
	isMethod(key string, value, section *node) bool
	addMethod(name string, m Method)
}

// field is one setting of a struct.
type field struct {
	value   reflect.Value
	aliases []string
	mode    string
	reload  string
}

// fields lists the settings of a struct, those of embedded structs included.
func fields(v reflect.Value) (named map[string]field, names []string) {
	named = map[string]field{}
	t := v.Type()
	for i := range t.NumField() {
		sf := t.Field(i)
		tag, ok := sf.Tag.Lookup("yaml")
		if !ok || tag == "-" {
			continue
		}
		name, flags, _ := strings.Cut(tag, ",")
		if flags == "inline" {
			inner, innerNames := fields(v.Field(i))
			for key, f := range inner {
				f.reload = cmp.Or(f.reload, sf.Tag.Get("reload"))
				named[key] = f
			}
			names = append(names, innerNames...)
			continue
		}
		f := field{value: v.Field(i), mode: sf.Tag.Get("config"), reload: sf.Tag.Get("reload")}
		if alias := sf.Tag.Get("alias"); alias != "" {
			f.aliases = strings.Split(alias, ",")
		}
		named[name] = f
		names = append(names, name)
	}
	return named, names
}

func (d *decoder) structure(path string, n *node, v reflect.Value) {
	if n.blank() {
		return
	}
	if n.kind != mapNode {
		// Do not show the value: it may be user:password, given instead of a credentials section.
		kind := "a single value"
		if n.kind == listNode {
			kind = n.describe()
		}
		d.problems = append(d.problems, Problem{
			Path:   path,
			Value:  kind,
			Want:   "expected a mapping of settings",
			Origin: n.origin,
		})
		return
	}
	named, names := fields(v)
	section, _ := reflect.TypeAssert[hasMethods](v.Addr())
	used := map[string]string{}
	for _, key := range n.keys {
		value, here := n.values[key], join(path, key)
		name, ok := canonical(key, named)
		switch {
		case d.ignoredKeys[here] != "":
			if value.kind != nullNode {
				d.ignored = append(d.ignored, here+": "+d.ignoredKeys[here])
			}
		case ok:
			if other, twice := used[name]; twice {
				d.bad(here, value, "given together with "+join(path, other)+", which means the same: keep one")
				continue
			}
			used[name] = key
			d.value(join(path, name), value, named[name].value, named[name].mode)
		case section != nil && section.isMethod(key, value, n):
			section.addMethod(key, d.method(here, value))
		default:
			d.unknownKey(path, key, value, append(slices.Clone(names), d.ignoredUnder(path)...))
		}
	}
}

// ignoredUnder lists the keys of a section that are known though they have no effect.
func (d *decoder) ignoredUnder(path string) []string {
	prefix := ""
	if path != "" {
		prefix = path + "."
	}
	var keys []string
	for known := range d.ignoredKeys {
		if key, ok := strings.CutPrefix(known, prefix); ok && !strings.Contains(key, ".") {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	return keys
}

func canonical(key string, named map[string]field) (string, bool) {
	if _, ok := named[key]; ok {
		return key, true
	}
	for name, f := range named {
		if slices.Contains(f.aliases, key) {
			return name, true
		}
	}
	return "", false
}

// value decodes a node into v. A null leaves v unchanged, because an empty section sets nothing.
func (d *decoder) value(path string, n *node, v reflect.Value, mode string) {
	if n.kind == nullNode {
		return
	}
	d.origins[path] = n.origin
	if v.Kind() == reflect.Pointer {
		target := reflect.New(v.Type().Elem())
		before := len(d.problems)
		d.value(path, n, target.Elem(), mode)
		if len(d.problems) == before {
			v.Set(target)
		}
		return
	}
	if mode == "textOrList" && n.kind == listNode {
		text, _ := json.Marshal(n.toAny()) // fails only for an infinite number, and then the default applies
		n = newText(string(text), n.origin)
	}
	switch v.Interface().(type) {
	case Secret:
		d.secret(path, n, v)
	case CommandOptions:
		d.options(path, n, v)
	case map[string]string:
		d.stringMap(path, n, v, mode)
	case []string:
		d.list(path, n, v, mode)
	case Tags, map[string]any:
		d.freeMap(path, n, v)
	case WALReserve:
		d.walReserve(path, n, v)
	default:
		switch v.Kind() {
		case reflect.Struct:
			d.structure(path, n, v)
		case reflect.Slice:
			d.sections(path, n, v)
		case reflect.Interface:
			d.textOrMap(path, n, v)
		default:
			d.scalar(path, n, v)
		}
	}
}

func (d *decoder) secret(path string, n *node, v reflect.Value) {
	if n.kind != scalarNode {
		d.problems = append(d.problems, Problem{Path: path, Want: "expected a string", Origin: n.origin})
		return
	}
	v.Set(reflect.ValueOf(NewSecret(n.text)))
}

func (d *decoder) scalar(path string, n *node, v reflect.Value) {
	if n.kind != scalarNode {
		d.bad(path, n, "expected a single value")
		return
	}
	var err error
	switch v.Interface().(type) {
	case time.Duration:
		var dur time.Duration
		if dur, err = pgoptions.ParseDuration(n.text); err == nil {
			v.SetInt(int64(dur))
		}
	case Bytes:
		var size int64
		if size, err = pgoptions.ParseBytes(n.text, 1); err == nil {
			v.SetInt(size)
		}
	case WatchdogMode, NetworkFence:
		v.SetString(n.text)
	default:
		switch v.Kind() {
		case reflect.String:
			v.SetString(n.text)
		case reflect.Bool:
			var b bool
			if b, err = pgoptions.ParseBool(n.text); err == nil {
				v.SetBool(b)
			}
		case reflect.Int:
			var i int64
			if i, err = parseInt(n.text); err == nil {
				v.SetInt(i)
			}
		default:
			err = fmt.Errorf("cannot decode a value of type %s", v.Type())
		}
	}
	if err != nil {
		d.bad(path, n, err.Error())
	}
}

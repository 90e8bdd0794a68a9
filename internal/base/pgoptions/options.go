// Package pgoptions defines which options of PostgreSQL's programs an operator may set, which parameters all members of
// a cluster share, and PostgreSQL's units. Validation and execution both use it, so a valid configuration is the one
// that runs.
//
// An option is passed on, dropped or refused. Options that pgha sets itself or that affect only the output are dropped,
// and the program runs without them. Options that can never work or would not produce a data directory are refused.
package pgoptions

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// Option is an option of a program, without leading dashes. Without a value it is a flag.
type Option struct {
	Name, Value string
	// Blank is set if the operator gave an empty value.
	Blank bool
}

// String formats the option as a command-line argument.
func (o Option) String() string {
	if o.Value == "" {
		return "--" + o.Name
	}
	return "--" + o.Name + "=" + o.Value
}

// Remark explains why an option is not passed on.
type Remark struct {
	Name, Value string
	Why         string
}

// Outcome is the result of filtering a list of options.
type Outcome struct {
	Pass []Option
	// Dropped options have no effect. Refused options are errors.
	Dropped, Refused []Remark
}

// Program is one of PostgreSQL's programs, with all long options that versions 14 to 19 have.
type Program struct {
	Name string
	rows []row
	// together returns the options that conflict with each other. It may be nil.
	together func(pass []Option, major int) []Remark
}

// row describes one option. A nil check accepts any value.
type row struct {
	name     string
	short    string // its one-letter form, which is not accepted in the file
	since    int    // the first version that has it, or zero for all
	takes    string // description of its value, or empty for a flag
	check    func(string) error
	drop     string // why it is not passed on
	optional bool   // an invalid value is dropped instead of refused
	never    string // why it cannot work
}

// Reasons that several options share.
const (
	whyOurs   = "pgha sets it"
	whyOutput = "it affects only the program's output"
	whyBlank  = "it has no value"
	whyPrints = "the program would only print information and exit"
	whySync   = "pgha syncs the files itself"
)

// Filter classifies the operator's options. major is the program's version; if it is zero, the options of all versions
// are accepted.
func (p Program) Filter(given []Option, major int) Outcome {
	var out Outcome
	for _, g := range given {
		g.Name = strings.TrimLeft(strings.TrimSpace(g.Name), "-")
		o, drop, refuse := p.classify(g, major)
		if refuse != "" && slices.ContainsFunc(p.rows, func(r row) bool { return r.name == g.Name && r.optional }) {
			drop, refuse = refuse, ""
		}
		switch {
		case refuse != "":
			out.Refused = append(out.Refused, Remark{g.Name, g.Value, refuse})
		case drop != "":
			out.Dropped = append(out.Dropped, Remark{g.Name, g.Value, drop})
		default:
			out.Pass = append(out.Pass, o)
		}
	}
	if p.together != nil {
		for _, r := range p.together(out.Pass, major) {
			out.Pass = slices.DeleteFunc(out.Pass, func(o Option) bool { return o.Name == r.Name })
			out.Refused = append(out.Refused, r)
		}
	}
	return out
}

// Has reports whether list contains the named option.
func Has(list []Option, name string) bool {
	return slices.ContainsFunc(list, func(o Option) bool { return o.Name == name })
}

func (p Program) classify(g Option, major int) (o Option, drop, refuse string) {
	i := slices.IndexFunc(p.rows, func(r row) bool { return r.name == g.Name })
	if i < 0 {
		return o, "", p.unknown(g.Name)
	}
	r := p.rows[i]
	value := strings.TrimSpace(g.Value)
	switch {
	case r.never != "":
		return o, "", r.never
	case r.drop != "":
		return o, r.drop, ""
	case major > 0 && major < r.since:
		return o, "", fmt.Sprintf("%s supports it since version %d, and this is version %d", p.Name, r.since, major)
	case r.takes == "":
		return bare(r, value)
	case g.Blank:
		return o, whyBlank, ""
	case value == "":
		return o, "", fmt.Sprintf("expected a value: %s: %s", r.name, r.takes)
	case strings.ContainsFunc(value, func(c rune) bool { return c < ' ' }):
		return o, "", "expected a value without line breaks and other control characters"
	}
	if r.check != nil {
		if err := r.check(value); err != nil {
			return o, "", err.Error()
		}
	}
	return Option{Name: r.name, Value: value}, "", ""
}

// bare handles a flag. A boolean value, as in a mapping, selects whether it is set.
func bare(r row, value string) (o Option, drop, refuse string) {
	on, err := ParseBool(value)
	switch {
	case err == nil && !on:
		return o, "it is set to false", ""
	case err != nil && value != "":
		return o, "", "expected no value: it is a flag"
	}
	return Option{Name: r.name}, "", ""
}

// unknown returns a hint for an option that the program does not have.
func (p Program) unknown(name string) string {
	for _, r := range p.rows {
		if r.short == name && name != "" || plain(r.name) == plain(name) {
			return "expected its long name: " + r.name
		}
	}
	var near []string
	for _, r := range p.rows {
		if len(name) > 1 && strings.HasPrefix(r.name, name) {
			near = append(near, r.name)
		}
	}
	if len(near) == 1 {
		return "expected its full name: " + near[0]
	}
	if head, _, ok := strings.Cut(name, ":"); ok &&
		slices.ContainsFunc(p.rows, func(r row) bool { return r.name == head }) {
		return "expected quotes around the value only: " + head + `: "…"`
	}
	return p.Name + " has no such option: remove it"
}

func plain(s string) string { return strings.NewReplacer("-", "", "_", "").Replace(strings.ToLower(s)) }

// oneOf accepts the given values, case-insensitively.
func oneOf(words ...string) func(string) error {
	return func(s string) error {
		if slices.ContainsFunc(words, func(w string) bool { return strings.EqualFold(w, s) }) {
			return nil
		}
		return errors.New("expected " + AnyOf(words))
	}
}

// AnyOf joins words for a message: a, b or c.
func AnyOf(words []string) string {
	if len(words) < 2 {
		return strings.Join(words, "")
	}
	last := len(words) - 1
	return strings.Join(words[:last], ", ") + " or " + words[last]
}

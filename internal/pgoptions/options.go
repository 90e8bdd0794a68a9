// Package pgoptions knows which options of PostgreSQL's programs an operator may set, which settings all members of a cluster share,
// and PostgreSQL's units. The check of a configuration and the work both ask it, so that what is found valid is what runs.
//
// An option is passed on, dropped or refused. Dropped is what pgha sets itself, and what would change the output only:
// the program does its work without it. Refused is what can never work, and what asks for something else than a
// server's data directory.
package pgoptions

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// Option is an option of a program, without leading dashes. Without a value it is a bare switch.
type Option struct {
	Name, Value string
	// Blank: the operator named a value and wrote none.
	Blank bool
}

// String is the option as an argument.
func (o Option) String() string {
	if o.Value == "" {
		return "--" + o.Name
	}
	return "--" + o.Name + "=" + o.Value
}

// Remark says of an option why it is not passed on.
type Remark struct {
	Name, Value string
	Why         string
}

// Outcome is what becomes of a list of options.
type Outcome struct {
	Pass []Option
	// Dropped are without effect, Refused are mistakes.
	Dropped, Refused []Remark
}

// Program is one of PostgreSQL's programs, with all long options that versions 14 to 18 have.
type Program struct {
	Name string
	rows []row
	// together finds what the program does not take in one call; nil: nothing.
	together func(pass []Option, major int) []Remark
}

// row is one option. The zero check takes any value.
type row struct {
	name  string
	short string // its one-letter form, which the file does not have
	since int    // the first version that has it; zero: all
	takes string // what its value is; empty: it has none
	check func(string) error
	drop  string // why it is not passed on
	spare bool   // the program does its work without it: what would be refused is dropped
	never string // why it cannot work
}

// Reasons that several options share.
const (
	whyOurs   = "pgha sets it"
	whyOutput = "it changes the program's output only"
	whyBlank  = "it has no value"
	whyPrints = "the program would only print something and end"
	whySync   = "pgha syncs the files itself"
)

// Judge says what becomes of the operator's options. major is the version of the program; zero: not known, and what any
// version has is let pass.
func (p Program) Judge(given []Option, major int) Outcome {
	var out Outcome
	for _, g := range given {
		g.Name = strings.TrimLeft(strings.TrimSpace(g.Name), "-")
		o, drop, refuse := p.judge(g, major)
		if refuse != "" && slices.ContainsFunc(p.rows, func(r row) bool { return r.name == g.Name && r.spare }) {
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

// Has says whether an option is among others.
func Has(list []Option, name string) bool {
	return slices.ContainsFunc(list, func(o Option) bool { return o.Name == name })
}

func (p Program) judge(g Option, major int) (o Option, drop, refuse string) {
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
		return o, "", fmt.Sprintf("%s has it from version %d on, and this is version %d", p.Name, r.since, major)
	case r.takes == "":
		return bare(r, value)
	case g.Blank:
		return o, whyBlank, ""
	case value == "":
		return o, "", fmt.Sprintf("want a value: %s: %s", r.name, r.takes)
	case strings.ContainsFunc(value, func(c rune) bool { return c < ' ' }):
		return o, "", "want a value without line breaks and other control characters"
	}
	if r.check != nil {
		if err := r.check(value); err != nil {
			return o, "", err.Error()
		}
	}
	return Option{Name: r.name, Value: value}, "", ""
}

// bare takes a switch without a value. A word for yes or no is how a mapping says whether it is there.
func bare(r row, value string) (o Option, drop, refuse string) {
	on, err := ParseBool(value)
	switch {
	case err == nil && !on:
		return o, "it is switched off", ""
	case err != nil && value != "":
		return o, "", "want no value: it is a switch"
	}
	return Option{Name: r.name}, "", ""
}

// unknown says what to write in place of a name that the program does not have.
func (p Program) unknown(name string) string {
	for _, r := range p.rows {
		if r.short == name && name != "" || plain(r.name) == plain(name) {
			return "want its long name: " + r.name
		}
	}
	var near []string
	for _, r := range p.rows {
		if len(name) > 1 && strings.HasPrefix(r.name, name) {
			near = append(near, r.name)
		}
	}
	if len(near) == 1 {
		return "want its whole name: " + near[0]
	}
	if head, _, ok := strings.Cut(name, ":"); ok && slices.ContainsFunc(p.rows, func(r row) bool { return r.name == head }) {
		return "want the quotes round the value only: " + head + `: "…"`
	}
	return p.Name + " has no such option: remove it"
}

func plain(s string) string { return strings.NewReplacer("-", "", "_", "").Replace(strings.ToLower(s)) }

// oneOf takes some words, in any case.
func oneOf(words ...string) func(string) error {
	return func(s string) error {
		if slices.ContainsFunc(words, func(w string) bool { return strings.EqualFold(w, s) }) {
			return nil
		}
		return errors.New("want " + AnyOf(words))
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

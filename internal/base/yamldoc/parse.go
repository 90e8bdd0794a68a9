// Package yamldoc reads the YAML that users write, and prints YAML that has the same meaning when it is read again.
//
// It consumes all input or fails with a line. Booleans and merge keys have the meaning of YAML 1.1, as in Patroni,
// Kubernetes and Helm. Errors never quote a value, which may be a password.
package yamldoc

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"sort"
	"strings"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"

	"github.com/pgha/pgha/internal/base/textfile"
)

// Limits that keep a broken document from taking all memory.
const (
	MaxSize  = 2 << 20 // bytes of input
	MaxDepth = 64
	// These two apply to all documents of the input together, with their aliases expanded.
	maxNodes        = 200_000
	maxExpandedSize = 8 << 20
)

// Document is one YAML document.
type Document struct {
	// Root has no aliases, merge keys or duplicate keys, and all its keys are scalars. A scalar keeps its text, and has
	// one of the tags Null, Bool, Int, Float and Str.
	Root *yaml.Node
	// Mistakes lists what Patroni accepts although it loses a value. Each caller decides whether to go on.
	Mistakes []MistakeError
}

// MistakeError is a key that is given twice, of which the last one applies, or a value that is only an unused anchor.
type MistakeError struct {
	Path string // the keys from the root, joined with dots
	Line int
	// FirstLine is the line of the earlier key, or 0 for an anchor.
	FirstLine int
}

// UnusedAnchor describes a MistakeError without FirstLine.
const UnusedAnchor = "has no value, only an unused anchor: quote a value that starts with &"

func (m MistakeError) Error() string {
	text := UnusedAnchor
	if m.FirstLine != 0 {
		text = fmt.Sprintf("given twice, first in line %d: remove one", m.FirstLine)
	}
	return fmt.Sprintf("line %d: %s: %s", m.Line, cmp.Or(m.Path, "the document"), text)
}

// Err returns the first mistake, or nil.
func (d Document) Err() error {
	if len(d.Mistakes) == 0 {
		return nil
	}
	return d.Mistakes[0]
}

// Parse returns the only document of text. Its root is null if there is none.
func Parse(text []byte) (Document, error) {
	all, err := ParseAll(text)
	switch {
	case err != nil:
		return Document{}, err
	case len(all) == 0:
		return Document{Root: &yaml.Node{Kind: yaml.ScalarNode, Tag: Null, Line: 1}}, nil
	case len(all) > 1:
		return Document{}, fmt.Errorf("line %d: expected one YAML document, but a second one begins here: "+
			"remove the --- before it, or split the file", all[1].Root.Line)
	}
	return all[0], nil
}

// version12 matches a directive that the library refuses, and Patroni ignores.
var version12 = regexp.MustCompile(`\A((?:[ \t]*(?:#.*)?\n)*%YAML[ \t]+1\.)2`)

// ParseAll returns the documents of text, except for empty ones.
func ParseAll(text []byte) ([]Document, error) {
	text = bytes.ReplaceAll(textfile.Decode(text), []byte("\r"), []byte("\n"))
	if len(text) > MaxSize {
		return nil, fmt.Errorf("larger than the limit of %d MiB for YAML", MaxSize>>20)
	}
	if !utf8.Valid(text) {
		line := 1 + slices.IndexFunc(bytes.Split(text, []byte("\n")), func(line []byte) bool { return !utf8.Valid(line) })
		return nil, fmt.Errorf("not valid YAML: line %d: invalid character; save the file as UTF-8", line)
	}
	text = version12.ReplaceAll(text, []byte("${1}1"))
	roots, err := decode(text)
	if err != nil {
		return nil, syntaxError(text, err)
	}
	r := resolver{aliased: map[*yaml.Node]bool{}}
	for _, root := range roots {
		r.findAliases(root)
	}
	var all []Document
	for _, root := range roots {
		r.mistakes = nil
		resolved, err := r.resolve(root, "", 0)
		if err != nil {
			return nil, err
		}
		if !isEmpty(root) || len(r.mistakes) > 0 {
			all = append(all, Document{Root: resolved, Mistakes: r.mistakes})
		}
	}
	return all, nil
}

func isEmpty(n *yaml.Node) bool { return n.Tag == Null && n.Value == "" }

func decode(text []byte) (roots []*yaml.Node, _ error) {
	for decoder := yaml.NewDecoder(bytes.NewReader(text)); ; {
		var document yaml.Node
		if err := decoder.Decode(&document); errors.Is(err, io.EOF) {
			return roots, nil
		} else if err != nil {
			return nil, err
		}
		roots = append(roots, document.Content...)
	}
}

var (
	libraryPrefix = regexp.MustCompile(`^yaml: (line \d+: )?`)
	oddSpace      = regexp.MustCompile(`^ *\t|\x{a0}`)
)

// maxSearched is the size up to which failingLine, which parses the text repeatedly, is quick.
const maxSearched = 1 << 20

// syntaxError adds the line and a remedy to the error that decode has returned for text.
func syntaxError(text []byte, err error) error {
	prefix := libraryPrefix.FindString(err.Error())
	where, reason := strings.TrimPrefix(prefix, "yaml: "), strings.TrimPrefix(err.Error(), prefix)
	if len(text) <= maxSearched {
		line := failingLine(text, err)
		where = fmt.Sprintf("line %d: ", line)
		if oddSpace.Match(bytes.Split(text, []byte("\n"))[line-1]) {
			reason += "; the line has a tab or a no-break space: use ordinary spaces"
		}
	}
	switch {
	case strings.HasPrefix(reason, "unknown anchor"): // its name may be a password
		reason = "unknown anchor; quote a value that starts with *"
	case strings.Contains(reason, "<document start>"):
		reason = "text after the end of the document; check the indentation of the first line, and the quotes"
	}
	return fmt.Errorf("not valid YAML: %s%s", where, reason)
}

// failingLine returns the first line up to which text fails with err. The library's own line is missing for some errors,
// and for others it is the one before the enclosing mapping.
func failingLine(text []byte, err error) int {
	var ends []int
	end := 0
	for line := range bytes.Lines(text) {
		end += len(line)
		ends = append(ends, end)
	}
	return 1 + sort.Search(len(ends)-1, func(i int) bool {
		_, partial := decode(text[:ends[i]])
		return partial != nil && partial.Error() == err.Error()
	})
}

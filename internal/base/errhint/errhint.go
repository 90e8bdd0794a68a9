// Package errhint attaches a hint, which is the suggested next step for an operator, to an error.
//
// The hint is not part of the error's text, so it stays separate however often the error is wrapped. Code that shows,
// logs or sends such an error uses Of or Text.
package errhint

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"slices"
	"strconv"
	"strings"
)

type hintError struct {
	err  error
	hint string
}

func (e *hintError) Error() string { return e.err.Error() }
func (e *hintError) Unwrap() error { return e.err }

// With returns err with a hint that is formatted as by fmt.Sprintf, and may have several lines. err must not be nil.
func With(err error, format string, args ...any) error {
	return &hintError{err: err, hint: fmt.Sprintf(format, args...)}
}

// Of returns the hint of err, or "". Of nested hints it returns the innermost one, which is the closest to the cause.
// The hints of joined errors are on separate lines.
func Of(err error) string {
	switch e := err.(type) { //nolint:errorlint // this walks the tree of errors
	case *hintError:
		if inner := Of(e.err); inner != "" {
			return inner
		}
		return e.hint
	case interface{ Unwrap() error }:
		return Of(e.Unwrap())
	case interface{ Unwrap() []error }:
		var hints []string
		for _, part := range e.Unwrap() {
			if hint := Of(part); hint != "" && !slices.Contains(hints, hint) {
				hints = append(hints, hint)
			}
		}
		return strings.Join(hints, "\n")
	}
	return ""
}

// Lines returns the lines of the hint of err that are not empty.
func Lines(err error) []string {
	return strings.FieldsFunc(Of(err), func(r rune) bool { return r == '\n' })
}

// Text returns the text of err, followed by each line of its hint with the prefix "hint: ". Use it where only one
// string is available, such as in a log field.
func Text(err error) string {
	return strings.Join(append([]string{err.Error()}, Lines(err)...), "\nhint: ")
}

// Cause returns the text of err for an operator. If err wraps an error of PostgreSQL, the file system or the network,
// which explains itself, that is all of it. The whole chain belongs in the log.
func Cause(err error) string {
	type serverError interface {
		error
		SQLState() string
	}
	if e, ok := errors.AsType[serverError](err); ok {
		return e.Error()
	}
	for inner := err; inner != nil; inner = errors.Unwrap(inner) { // joined errors have no single cause
		if joined, ok := inner.(interface{ Unwrap() []error }); ok && len(joined.Unwrap()) == 1 {
			inner = joined.Unwrap()[0] // pgx joins the errors of all addresses
		}
		switch inner.(type) { //nolint:errorlint // this walks the chain of errors
		case *fs.PathError, *net.OpError:
			return inner.Error()
		}
	}
	return err.Error()
}

// Flag returns the error for an invalid or missing command-line flag. value is empty if the flag is missing or is a
// secret.
func Flag(flag, value, problem, hint string) error {
	name := "--" + flag
	if value != "" {
		name += " " + strconv.Quote(value)
	}
	return With(errors.New(name+": "+problem), "%s", hint)
}

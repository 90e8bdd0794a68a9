// Package stack translates the configuration of Patroni and the programs around it into the choices of init. It reports
// what has no translation. It performs no I/O.
package stack

import (
	"errors"
	"fmt"
	"slices"

	"github.com/pgha/pgha/internal/base/errhint"
)

// Kind is what a migration does with a part of the stack.
type Kind string

// The kinds of findings. Any obstacle prevents the migration.
const (
	Obstacle Kind = "obstacle"
	Kept     Kind = "kept"
	Replaced Kind = "replaced"
	Dropped  Kind = "dropped"
)

// Finding is one line of a rehearsal. It must not contain a secret.
type Finding struct {
	Kind   Kind   `json:"kind"`
	Text   string `json:"text"`
	Remedy string `json:"remedy,omitempty"` // of an obstacle
}

// Findings collects the findings on one host.
type Findings []Finding

func (f *Findings) add(next Finding) {
	if !slices.Contains(*f, next) {
		*f = append(*f, next)
	}
}

// Note adds a finding that is not an obstacle.
func (f *Findings) Note(kind Kind, format string, args ...any) {
	f.add(Finding{Kind: kind, Text: fmt.Sprintf(format, args...)})
}

// Block adds an obstacle.
func (f *Findings) Block(remedy, format string, args ...any) {
	f.add(Finding{Kind: Obstacle, Text: fmt.Sprintf(format, args...), Remedy: remedy})
}

// Check adds an obstacle for err, or for each error that errors.Join has put into it. The remedy is the error's hint.
func (f *Findings) Check(err error) {
	var joined interface {
		error
		Unwrap() []error
	}
	switch {
	case err == nil:
	case errors.As(err, &joined) && joined.Error() == err.Error():
		for _, part := range joined.Unwrap() {
			f.Check(part)
		}
	default:
		f.Block(errhint.Of(err), "%s", err)
	}
}

// Blocked reports whether there is an obstacle.
func (f *Findings) Blocked() bool {
	return slices.ContainsFunc(*f, func(finding Finding) bool { return finding.Kind == Obstacle })
}

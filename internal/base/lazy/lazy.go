// Package lazy defers the construction of constant values until their first use.
package lazy

import (
	"regexp"
	"sync"
)

// Regexp returns a function that compiles pattern once, and panics if it is invalid. Use it for patterns that most
// processes never need: each start of pghactl, an agent or a fencer compiles all others.
func Regexp(pattern string) func() *regexp.Regexp {
	return sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(pattern) })
}

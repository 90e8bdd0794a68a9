//go:build !quickminutes

// Package scaled provides the unit of long timeouts, which test builds shorten.
package scaled

import "time"

// Minute is the unit of all timeouts of a minute or more. The quickminutes build tag shortens it so that end-to-end
// tests can observe these timeouts.
const Minute = time.Minute //nolint:revive // it is one

package config

import (
	"fmt"
	"io"
)

// hidden replaces a secret in all output.
const hidden = "<secret>"

// Secret is a string that must not appear in a log, an API response or a dump. All formatting prints "<secret>"; only
// Reveal returns the value. The value is behind a pointer, because fmt prints unexported fields of other structs
// without calling their methods.
type Secret struct {
	text *string
}

// NewSecret wraps a string.
func NewSecret(text string) Secret {
	return Secret{text: &text}
}

// Reveal returns the value, for a connection or a password file.
func (s Secret) Reveal() string {
	if s.text == nil {
		return ""
	}
	return *s.text
}

// IsSet reports whether the value is not empty.
func (s Secret) IsSet() bool { return s.Reveal() != "" }

// String hides the value.
func (s Secret) String() string {
	if !s.IsSet() {
		return ""
	}
	return hidden
}

// Format hides the value from all fmt verbs.
func (s Secret) Format(f fmt.State, _ rune) { _, _ = io.WriteString(f, s.String()) }

// MarshalText hides the value from JSON, YAML and other encodings.
func (s Secret) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

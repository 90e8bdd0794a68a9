package account

import (
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"
)

// MaxPasswordBytes limits a new password.
const MaxPasswordBytes = 512

// CheckPassword returns an error if a new password, of an account or a role, could not be typed or stored unchanged.
func CheckPassword(password string) error {
	if len(password) > MaxPasswordBytes || strings.ContainsFunc(password, unicode.IsControl) ||
		!utf8.ValidString(password) {
		return fmt.Errorf("the password must be one line of at most %d bytes, in UTF-8 and without control characters",
			MaxPasswordBytes)
	}
	return nil
}

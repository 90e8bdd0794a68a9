package postgres

import (
	"strings"
	"unicode"

	"golang.org/x/text/secure/precis"
	"golang.org/x/text/unicode/bidi"
	"golang.org/x/text/unicode/norm"
)

// saslPrep normalizes a password for SCRAM as PostgreSQL and libpq do (RFC 4013). It uses NFKC and pgx uses NFC, so
// they differ for characters such as ² and µ. A password that the RFC prohibits is used as it is.
//
// The RFC also prohibits what Unicode 3.2 did not have. Of those characters, only emoji beyond U+FFFF are recognized.
func saslPrep(password string) string {
	mapped := strings.Map(func(r rune) rune {
		switch {
		case unicode.Is(unicode.Zs, r), r == '\u200b':
			return ' '
		case strings.ContainsRune("\u00ad\u034f\u1806\u180b\u180c\u180d\u200c\u200d\u2060\ufeff", r),
			r >= '\ufe00' && r <= '\ufe0f':
			return -1
		}
		return r
	}, password)
	isEmoji := func(r rune) bool { return r >= 0x1f000 && r <= 0x1ffff }
	prepared, err := precis.OpaqueString.String(norm.NFKC.String(mapped)) // it refuses control and private characters
	if err != nil || strings.ContainsFunc(mapped, isEmoji) || strings.ContainsRune(mapped, unicode.ReplacementChar) ||
		mixesDirections([]rune(mapped)) {
		return password
	}
	return prepared
}

// mixesDirections reports whether text, which is not empty, violates section 6 of RFC 3454.
func mixesDirections(text []rune) bool {
	var left, right, otherEnd bool
	for i, r := range text {
		properties, _ := bidi.LookupRune(r)
		isRight := properties.Class() == bidi.R || properties.Class() == bidi.AL
		left, right = left || properties.Class() == bidi.L, right || isRight
		otherEnd = otherEnd || !isRight && (i == 0 || i == len(text)-1)
	}
	return right && (left || otherEnd)
}

// driverPrep normalizes a password as pgx does.
func driverPrep(password string) string {
	if normal, err := precis.OpaqueString.String(password); err == nil {
		return normal
	}
	return password
}

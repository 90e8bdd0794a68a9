package election

import (
	"fmt"
	"strings"
)

// maxIdentifier is PostgreSQL's maximum identifier length, NAMEDATALEN - 1 bytes.
const maxIdentifier = 63

func validSlotRune(r rune) bool { return r >= 'a' && r <= 'z' || r >= '0' && r <= '9' || r == '_' }

// SlotName returns the name of a member's replication slot (row H-107). The member name is lower-cased, "-" and "."
// become "_", any other character outside [a-z0-9_] becomes "u" and its four-digit decimal code point, and the result
// is truncated to 63 bytes. Two members can map to the same slot name.
func SlotName(member string) string {
	if len(member) <= maxIdentifier && !strings.ContainsFunc(member, func(r rune) bool { return !validSlotRune(r) }) {
		return member // fast path: most names are valid, and every decision calls this
	}
	var b strings.Builder
	for _, r := range strings.ToLower(member) {
		switch {
		case validSlotRune(r):
			b.WriteRune(r)
		case r == '-', r == '.':
			b.WriteByte('_')
		default:
			fmt.Fprintf(&b, "u%04d", r)
		}
	}
	s := b.String()
	return s[:min(len(s), maxIdentifier)]
}

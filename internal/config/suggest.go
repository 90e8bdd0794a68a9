package config

import "strings"

// nearest returns the known name that is most similar to a misspelled one, or "".
func nearest(word string, known []string) string {
	best, bestDistance := "", len(word)/3+1
	for _, candidate := range known {
		if squeeze(candidate) == squeeze(word) {
			return candidate
		}
		if d := distance(word, candidate); d <= bestDistance && (best == "" || d < bestDistance) {
			best, bestDistance = candidate, d
		}
	}
	return best
}

// squeeze removes case and separators, which are often misremembered.
func squeeze(s string) string {
	return strings.NewReplacer("_", "", "-", "", " ", "").Replace(strings.ToLower(s))
}

// endsSwapped reports whether a and b end in the same two letters, in opposite order.
func endsSwapped(a, b string) bool {
	i, j := len(a), len(b)
	return min(i, j) > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1]
}

// distance counts the letters to insert, delete, replace or swap to get from a to b.
func distance(a, b string) int {
	const tooLong = 64
	if len(a) > tooLong || len(b) > tooLong {
		return tooLong
	}
	before, last := make([]int, len(b)+1), make([]int, len(b)+1)
	for j := range last {
		last[j] = j
	}
	for i := 1; i <= len(a); i++ {
		row := make([]int, len(b)+1)
		row[0] = i
		for j := 1; j <= len(b); j++ {
			cost := 1
			if a[i-1] == b[j-1] {
				cost = 0
			}
			row[j] = min(last[j]+1, row[j-1]+1, last[j-1]+cost)
			if endsSwapped(a[:i], b[:j]) {
				row[j] = min(row[j], before[j-2]+1)
			}
		}
		before, last = last, row
	}
	return last[len(b)]
}

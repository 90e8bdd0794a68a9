// Package storedformat numbers the format of the data that pgha stores, and refuses the formats that this version
// cannot read. One number covers all data. See docs/development/stored-formats.md.
package storedformat

import (
	"fmt"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/fsutil"
)

// Number identifies a format. Zero stands for data without a number, which has format 1 or 2.
type Number int

const (
	// Current is the format that this version writes.
	Current Number = 2
	// Oldest is the first format that this version can read or migrate.
	Oldest Number = 1

	// lastUnnumbered is the last format that was written without a number.
	lastUnnumbered Number = 2
)

// File holds the number of a member's state directory.
const File = "format"

// Parse returns the number in text. It returns zero for any other text, so that a damaged number refuses nothing.
func Parse(text string) Number {
	n, err := strconv.Atoi(strings.TrimSpace(text))
	if err != nil {
		return 0
	}
	return Number(max(n, 0))
}

func (n Number) String() string { return strconv.Itoa(int(n)) }

// Error is the refusal of data whose format this version cannot read.
type Error struct {
	// What names the data, such as "the token".
	What  string
	Found Number

	oldest, newest Number
}

func (e *Error) Error() string {
	found, needs := e.Found.String(), "an older"
	switch {
	case e.Found > e.newest:
		needs = "a newer"
	case e.Found == 0:
		found = lastUnnumbered.String() + " or earlier"
	}
	return fmt.Sprintf("%s has format %s and needs %s version of pgha: this one reads formats %d to %d",
		e.What, found, needs, e.oldest, e.newest)
}

// Check returns an *Error with a hint unless this version reads format n. what names the data.
func (n Number) Check(what string) error { return n.checkRange(what, Oldest, Current) }

func (n Number) checkRange(what string, oldest, newest Number) error {
	refusal := &Error{What: what, Found: n, oldest: oldest, newest: newest}
	switch {
	case n > newest:
		return errhint.With(refusal, "install the version of pgha that wrote it, or a later one")
	case n == 0 && lastUnnumbered < oldest, n != 0 && n < oldest:
		return errhint.With(refusal, "upgrade through a version that reads this format: "+
			"see /usr/share/doc/pgha/docs/how-to/upgrade.md")
	}
	return nil
}

// CheckStateDir is Check for a member's state directory. A file that cannot be read counts as missing.
func CheckStateDir(dir string) error {
	text, _ := fsutil.ReadSmall(filepath.Join(dir, File), fsutil.SmallFileMax)
	return Parse(string(text)).Check("the state directory " + dir)
}

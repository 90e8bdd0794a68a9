// Package versions lists the supported versions of the programs that pgha works with, and reports other versions as
// problems. It performs no I/O. See docs/reference/versions.md.
package versions

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/base/problem"
)

// The programs, named as in messages.
const (
	PostgreSQL = "PostgreSQL"
	PgBackRest = "pgBackRest"
	WALG       = "WAL-G"
	PgBouncer  = "PgBouncer"
	HAProxy    = "HAProxy"
	Etcd       = "etcd"
	Patroni    = "Patroni"
)

// OldestPostgreSQL is the oldest supported major version. A voter must be able to stop receiving WAL without a restart,
// so all WAL sources of a standby must be changeable by a reload.
const OldestPostgreSQL = 14

// Range holds the supported versions of a program.
type Range struct {
	Program string
	// Oldest and Newest include all versions that begin with them: "2.60" includes 2.60.3, and "19" includes 19rc1.
	Oldest, Newest string
	// OldestFor replaces Oldest for a major version of PostgreSQL, and for later ones without an entry.
	OldestFor map[int]string
}

// Supported returns the ranges of all programs.
func Supported() []Range {
	return []Range{
		{Program: PostgreSQL, Oldest: strconv.Itoa(OldestPostgreSQL), Newest: "19"},
		// According to pgBackRest's release notes. For 17 and 19, this is the release that added the last beta.
		{
			Program: PgBackRest, Oldest: "2.45", Newest: "2.60",
			OldestFor: map[int]string{16: "2.46", 17: "2.53.1", 18: "2.55", 19: "2.59.2"},
		},
		{Program: WALG, Oldest: "3", Newest: "3"},
		{Program: PgBouncer, Oldest: "1.18", Newest: "1.26"},
		{Program: HAProxy, Oldest: "2.6", Newest: "3.2"},
		{Program: Etcd, Oldest: "3.4", Newest: "3.6"},
		{Program: Patroni, Oldest: "3.0", Newest: "4.1"},
	}
}

// String returns the range as in "2.45 to 2.60" or "3.x".
func (r Range) String() string {
	if r.Oldest == r.Newest {
		return r.Oldest + ".x"
	}
	return r.Oldest + " to " + r.Newest
}

// Found describes a program that is in use.
type Found struct {
	Program string
	// Version is a version such as "3.5.16", or the text in which the program reports it.
	Version string
	// At is the address of the program, if it does not belong to one member.
	At string
	// Postgres is the major version of PostgreSQL that the program is used with, or zero if it is unknown.
	Postgres int
}

// Check returns a critical problem for each program that is too old, and a warning for each that is newer than the
// tested versions. It ignores a version that it cannot read, such as that of a development build.
func Check(programs ...Found) (problems []problem.Problem) {
	for _, r := range Supported() {
		for _, f := range programs {
			if f.Program == r.Program {
				problems = append(problems, r.check(f)...)
			}
		}
	}
	return problems
}

func (r Range) check(f Found) []problem.Problem {
	version := parse(f.Version)
	if version == "" {
		return nil
	}
	subject, purpose := f.Program+" "+version, ""
	if f.At != "" {
		subject += " at " + f.At
	}
	for major := min(f.Postgres, 99); major > OldestPostgreSQL && purpose == ""; major-- {
		if oldest, ok := r.OldestFor[major]; ok {
			r.Oldest, purpose = oldest, fmt.Sprintf(" for PostgreSQL %d", f.Postgres)
		}
	}
	var p problem.Problem
	switch {
	case compare(version, r.Oldest) < 0:
		p = problem.New(problem.UnsupportedVersion, "%s is too old%s (supported: %s)", subject, purpose, r).
			WithRemedy("upgrade %s to version %s or later", f.Program, r.Oldest)
	case compare(version, r.Newest) > 0:
		p = problem.New(problem.UnsupportedVersion, "%s is newer than tested (supported: %s)", subject, r).
			WithSeverity(problem.Warning).
			WithRemedy("upgrade pgha when a release supports this version; nothing is disabled meanwhile")
	default:
		return nil
	}
	p.Program = f.Program
	return []problem.Problem{p}
}

// parse returns the version in text, or "". It requires the program's name before the version, and a dot except for
// PostgreSQL, so that it does not mistake a build date or a commit hash for one.
func parse(text string) string {
	const suffix = `(?:(?:alpha|beta|rc|dev)[a-z]{0,2}\d{0,2})?`
	m := regexp.MustCompile(`\(PostgreSQL\) (\d{1,4}(?:\.\d{1,4}){0,2}` + suffix + `)|` +
		`(?:^|pgBackRest |PgBouncer |(?:HA-?Proxy|wal-g) version )v?(\d{1,3}(?:\.\d{1,4}){1,2}` + suffix + `)`).
		FindStringSubmatch(text)
	if m == nil {
		return ""
	}
	return cmp.Or(m[1], m[2])
}

// compare orders version and limit by as many numbers as limit has. A pre-release counts as its release.
func compare(version, limit string) int {
	want := numbers(limit)
	have := append(numbers(version), 0, 0)
	return slices.Compare(have[:len(want)], want)
}

func numbers(version string) (all []int) {
	for part := range strings.SplitSeq(version, ".") {
		var n int
		_, _ = fmt.Sscanf(part, "%d", &n) // parse has ensured that it begins with a digit
		all = append(all, n)
	}
	return all
}

// Major returns the major version in the output of postgres --version, or zero.
func Major(output string) int { return numbers(parse(output))[0] }

package versions

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/base/problem"
)

func TestCheck(t *testing.T) {
	const old, newer = problem.Critical, problem.Warning
	for _, c := range []struct {
		program, version string
		postgres         int
		severity         problem.Severity
		summary          string
	}{
		{PostgreSQL, "postgres (PostgreSQL) 9.6.24", 0, old, "PostgreSQL 9.6.24 is too old (supported: 14 to 19)"},
		{PostgreSQL, "postgres (PostgreSQL) 13.23 (Debian 13.23-1)", 0, old, "PostgreSQL 13.23 is too old (supported: 14 to 19)"},
		{PostgreSQL, "postgres (PostgreSQL) 14.0", 0, "", ""},
		{PostgreSQL, "postgres (PostgreSQL) 19rc1 (Debian 19~rc1-1)", 0, "", ""},
		{PostgreSQL, "postgres (PostgreSQL) 19.12", 0, "", ""},
		{PostgreSQL, "postgres (PostgreSQL) 20devel", 0, newer, "PostgreSQL 20devel is newer than tested (supported: 14 to 19)"},
		{PostgreSQL, "postgres (PostgreSQL) 20beta1", 0, newer, "PostgreSQL 20beta1 is newer than tested (supported: 14 to 19)"},
		{PgBackRest, "pgBackRest 2.44\n", 15, old, "pgBackRest 2.44 is too old (supported: 2.45 to 2.60)"},
		{PgBackRest, "pgBackRest 2.08\n", 0, old, "pgBackRest 2.08 is too old (supported: 2.45 to 2.60)"},
		{PgBackRest, "pgBackRest 2.45\n", 15, "", ""},
		{PgBackRest, "pgBackRest 2.45\n", 0, "", ""},
		{PgBackRest, "pgBackRest 2.45\n", 18, old, "pgBackRest 2.45 is too old for PostgreSQL 18 (supported: 2.55 to 2.60)"},
		{PgBackRest, "pgBackRest 2.53\n", 17, old, "pgBackRest 2.53 is too old for PostgreSQL 17 (supported: 2.53.1 to 2.60)"},
		{PgBackRest, "pgBackRest 2.53.1\n", 17, "", ""},
		{PgBackRest, "pgBackRest 2.55.1\n", 20, old, "pgBackRest 2.55.1 is too old for PostgreSQL 20 (supported: 2.59.2 to 2.60)"},
		{PgBackRest, "pgBackRest 2.60.3\n", 19, "", ""},
		{PgBackRest, "pgBackRest 2.100.0dev\n", 14, newer, "pgBackRest 2.100.0dev is newer than tested (supported: 2.45 to 2.60)"},
		{WALG, "wal-g version v2.0.1\tb7d53dd\t2022.08.25_09:34:20\tPostgreSQL", 0, old, "WAL-G 2.0.1 is too old (supported: 3.x)"},
		{WALG, "wal-g version v3.0.7\t0c1e0f1\t2025.04.13_10:00:00\tPostgreSQL", 0, "", ""},
		{WALG, "wal-g version devel\t0c1e0f1\t2025.04.13_10:00:00\tPostgreSQL", 0, "", ""},
		{WALG, "wal-g version 0c1e0f1\t2025.04.13_10:00:00\tPostgreSQL", 0, "", ""},
		{PgBouncer, "PgBouncer 1.16.1\nlibevent 2.1.12-stable", 0, old, "PgBouncer 1.16.1 is too old (supported: 1.18 to 1.26)"},
		{PgBouncer, "1.26.1", 0, "", ""},
		{HAProxy, "HA-Proxy version 2.2.9-2+deb11u6 2023/12/23", 0, old, "HAProxy 2.2.9 is too old (supported: 2.6 to 3.2)"},
		{HAProxy, "2.6.12-1+deb12u3", 0, "", ""},
		{HAProxy, "HAProxy version 3.3-dev4 2025/07/26", 0, newer, "HAProxy 3.3 is newer than tested (supported: 2.6 to 3.2)"},
		{Etcd, "3.3.25", 0, old, "etcd 3.3.25 is too old (supported: 3.4 to 3.6)"},
		{Etcd, "3.7.0-rc.1", 0, newer, "etcd 3.7.0 is newer than tested (supported: 3.4 to 3.6)"},
		{Patroni, "2.1.7", 0, old, "Patroni 2.1.7 is too old (supported: 3.0 to 4.1)"},
		{Patroni, "4.1.5", 0, "", ""},
		{Patroni, "", 0, "", ""},
		{PgBackRest, "usage: backup-wrapper 1.0 STANZA", 15, "", ""},
		{"", "1.0", 0, "", ""},
	} {
		var got problem.Problem
		if all := Check(Found{Program: c.program, Version: c.version, Postgres: c.postgres}); len(all) > 0 {
			if got = all[0]; len(all) > 1 || got.Code != problem.UnsupportedVersion || got.Remedy == "" {
				t.Errorf("%q: got %+v", c.version, all)
			}
		}
		if got.Severity != c.severity || got.Summary != c.summary {
			t.Errorf("%q: got %s %q, want %s %q", c.version, got.Severity, got.Summary, c.severity, c.summary)
		}
	}
}

func TestMajor(t *testing.T) {
	for output, want := range map[string]int{"postgres (PostgreSQL) 15.18": 15, "postgres (PostgreSQL) 19rc1": 19, "": 0} {
		if got := Major(output); got != want {
			t.Errorf("%q: got %d, want %d", output, got, want)
		}
	}
}

// The first two columns of the page's tables must be those of Supported, and no others.
func TestSupported_MatchesReference(t *testing.T) {
	page, err := os.ReadFile("../../../docs/reference/versions.md")
	if err != nil {
		t.Fatal(err)
	}
	var got, want, exceptions []string
	for line := range strings.Lines(string(page)) {
		if cells := strings.Split(line, " | "); strings.HasPrefix(line, "| ") && strings.ContainsAny(cells[1], "0123456789") {
			got = append(got, strings.Trim(cells[0]+": "+cells[1], "| \n"))
		}
	}
	for _, r := range Supported() {
		want = append(want, fmt.Sprintf("%s: %s", r.Program, r))
		for _, major := range slices.Sorted(maps.Keys(r.OldestFor)) {
			exceptions = append(exceptions, fmt.Sprintf("%d: %s", major, r.OldestFor[major]))
		}
	}
	if want = append(want, exceptions...); !slices.Equal(got, want) {
		t.Errorf("the page has\n%q, want\n%q", got, want)
	}
}

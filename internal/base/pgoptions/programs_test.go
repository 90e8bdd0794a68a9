package pgoptions

import (
	"cmp"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// trial runs a program as far as it gets without a server, to find out whether it accepts an option.
type trial struct {
	program Program
	// args are the arguments that pgha passes. reached is the output that shows that the program has accepted all
	// options.
	args    func(dir string) []string
	reached string
}

func trials() []trial {
	return []trial{
		{BaseBackup(), func(dir string) []string {
			return []string{"--pgdata=" + filepath.Join(dir, "copy"), "--dbname=host=" + dir + " connect_timeout=1", "--wal-method=stream", "--no-password", "--no-sync", "--no-clean"}
		}, "connection to server"},
		{Rewind(), func(dir string) []string {
			return []string{"--target-pgdata=" + filepath.Join(dir, "full"), "--source-server=host=" + dir + " connect_timeout=1", "--progress", "--no-sync"}
		}, "connection to server"},
		{InitDB(), func(dir string) []string {
			return []string{"--pgdata=" + filepath.Join(dir, "full"), "--username=postgres", "--no-sync", "--pwfile=/etc/hostname"}
		}, "exists but is not empty"},
	}
}

// values returns valid and invalid values for the options that restrict them.
func values() map[string][]string {
	return map[string][]string{
		"max-rate":           {"32", "31", "31k", "32 k", "1000M", "1024M", "1025M", "1G", "1048577", "100 MB", "0", "-5", "1.5M", ".5M", "fast"},
		"tablespace-mapping": {"/a=/b", "/a=b", "/a", "=", "/a=/b=/c", `/a\=x=/b`},
		"waldir":             {"/nowhere/wal", "wal"},
		"compress":           {"none", "0", "3", "gzip", "client-gzip:3", "server", "server-gzip", "server-zstd:level=3,workers=2", "lz4"},
		"checkpoint":         {"fast", "SPREAD", "slow", "true"},
		"status-interval":    {"1", "0", "1s", "1.5", "-1", "3000000"},
		"encoding":           {"utf-8", "UTF-9", "GBK", "SQL_ASCII", "ISO_8859_5"},
		"locale-provider":    {"libc", "glibc"},
		"auth":               {"scram-sha-256", "peer", "ident", "SCRAM-SHA-256"},
		"auth-host":          {"md5", "cert", "gss", "peer"},
		"auth-local":         {"peer", "ident", "md5", "cert"},
		"wal-segsize":        {"1", "16", "3", "2048", "16MB", "0", "x"},
	}
}

func run(t *testing.T, name string, args []string) string {
	t.Helper()
	cmd := exec.Command(filepath.Join(pgtest.Installed(t), name), args...)
	cmd.Env = []string{"LC_ALL=C", "PATH=" + os.Getenv("PATH")}
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: pgtest.Credential(t)}
	cmd.Dir = "/"
	out, err := cmd.CombinedOutput()
	if err == nil && !strings.Contains(args[0], "--help") {
		return "done: " + string(out)
	}
	return string(out)
}

func version(t *testing.T, name string) int {
	t.Helper()
	m := regexp.MustCompile(`\(PostgreSQL\) (\d+)`).FindStringSubmatch(run(t, name, []string{"--version"}))
	if m == nil {
		t.Fatalf("%s prints no version", name)
	}
	major, _ := strconv.Atoi(m[1])
	return major
}

func TestPrograms_TableHasEveryOption(t *testing.T) {
	pgtest.NeedSystem(t)
	for _, tr := range trials() {
		major := version(t, tr.program.Name)
		help := run(t, tr.program.Name, []string{"--help"})
		seen := map[string]bool{}
		for _, m := range regexp.MustCompile(`[\s\[]--([a-z][a-z-]+)`).FindAllStringSubmatch(help, -1) {
			seen[m[1]] = true
			if m[1] == "compress" && major == 14 { // it applies only to the tar format
				continue
			}
			if !slices.ContainsFunc(tr.program.rows, func(r row) bool { return r.name == m[1] && r.since <= major }) {
				t.Errorf("%s --%s is not in the table for version %d", tr.program.Name, m[1], major)
			}
		}
		old := []string{"xlog-method", "noclean", "nosync"} // legacy names that files or the program still use
		for _, r := range tr.program.rows {
			if r.since <= major && !seen[r.name] && !slices.Contains(old, r.name) {
				t.Errorf("%s %d has no --%s", tr.program.Name, major, r.name)
			}
		}
	}
}

// The program accepts every option that the table passes, and rejects every value that the table refuses.
func TestPrograms_TableMatchesPrograms(t *testing.T) {
	pgtest.NeedSystem(t)
	for _, tr := range trials() {
		t.Run(tr.program.Name, func(t *testing.T) {
			major := version(t, tr.program.Name)
			dir := pgtest.Dir(t)
			if err := os.MkdirAll(filepath.Join(dir, "full", "something"), 0o700); err != nil {
				t.Fatal(err)
			}
			pgtest.Chown(t, filepath.Join(dir, "full"))
			takes := func(o Option) (bool, string) {
				out := run(t, tr.program.Name, append(tr.args(dir), o.String()))
				return strings.Contains(out, tr.reached), out
			}
			if ok, out := takes(Option{Name: "no-sync"}); !ok {
				t.Fatalf("the trial itself does not work: %s", out)
			}
			var all sync.WaitGroup
			for _, r := range tr.program.rows {
				all.Go(func() {
					for _, g := range given(r) {
						outcome := tr.program.Filter([]Option{g}, major)
						for _, o := range outcome.Pass {
							if ok, out := takes(o); !ok {
								t.Errorf("%s passes, but the program prints: %s", o, out)
							}
						}
						for _, refused := range outcome.Refused {
							if refused.Why == "" {
								t.Errorf("%s: refused without a reason", r.name)
							}
							if r.name == "status-interval" && major == 14 { // it ignores what follows the digits
								continue
							}
							if ok, _ := takes(Option{Name: r.name, Value: g.Value}); ok && r.never == "" && r.since <= major && !later(tr.program, r) {
								t.Errorf("--%s=%s is refused (%s), but the program accepts it", r.name, g.Value, refused.Why)
							}
						}
					}
				})
			}
			all.Wait()
		})
	}
}

// later reports whether initdb checks the option only after it has created the cluster.
func later(p Program, r row) bool { return p.Name == "initdb" && r.name == "waldir" }

// given returns the forms of an option to try.
func given(r row) []Option {
	switch {
	case r.takes == "":
		return []Option{{Name: r.name}, {Name: r.name, Value: "fast"}}
	case len(values()[r.name]) == 0:
		right := map[string]string{"text-search-config": "english", "lc-messages": "C", "manifest-checksums": "sha256"}[r.name]
		if r.name == "icu-locale" || r.name == "builtin-locale" {
			return nil // needs a second option; see TestFilter_DependentOptions
		}
		return []Option{{Name: r.name}, {Name: r.name, Value: cmp.Or(right, "C")}}
	}
	list := []Option{{Name: r.name}}
	for _, v := range values()[r.name] {
		list = append(list, Option{Name: r.name, Value: v})
	}
	return list
}

func TestFilter_DependentOptions(t *testing.T) {
	for _, c := range []struct {
		program Program
		major   int
		given   []Option
		refused string
	}{
		{BaseBackup(), 15, []Option{{Name: "no-manifest"}, {Name: "manifest-checksums", Value: "none"}}, "manifest-checksums"},
		{InitDB(), 15, []Option{{Name: "locale-provider", Value: "icu"}}, "locale-provider"},
		{InitDB(), 16, []Option{{Name: "locale-provider", Value: "icu"}}, ""},
		{InitDB(), 15, []Option{{Name: "icu-locale", Value: "en"}}, "icu-locale"},
		{InitDB(), 15, []Option{{Name: "icu-locale", Value: "en"}, {Name: "locale-provider", Value: "icu"}}, ""},
		{InitDB(), 14, []Option{{Name: "icu-locale", Value: "en"}, {Name: "locale-provider", Value: "icu"}}, "icu-locale"},
		{InitDB(), 17, []Option{{Name: "builtin-locale", Value: "C"}}, "builtin-locale"},
		{InitDB(), 17, []Option{{Name: "locale-provider", Value: "builtin"}}, "locale-provider"},
		{InitDB(), 16, []Option{{Name: "locale-provider", Value: "builtin"}, {Name: "locale", Value: "C.UTF-8"}}, "locale-provider"},
		{InitDB(), 17, []Option{{Name: "locale-provider", Value: "builtin"}, {Name: "locale", Value: "C.UTF-8"}}, ""},
		{InitDB(), 17, []Option{{Name: "locale-provider", Value: "builtin"}, {Name: "builtin-locale", Value: "C"}}, ""},
		{BaseBackup(), 15, []Option{{Name: "compress", Value: "0"}}, "compress"},
		{BaseBackup(), 17, []Option{{Name: "compress", Value: "0"}}, ""},
	} {
		got := ""
		if out := c.program.Filter(c.given, c.major); len(out.Refused) > 0 {
			got = out.Refused[0].Name
		}
		if got != c.refused {
			t.Errorf("%s %d %v: refused %q, want %q", c.program.Name, c.major, c.given, got, c.refused)
		}
	}
}

// Common ways to write an option, and the resulting messages.
func TestFilter_Spellings(t *testing.T) {
	for _, c := range []struct {
		given Option
		want  string
	}{
		{Option{Name: "--checkpoint", Value: "fast"}, "--checkpoint=fast"},
		{Option{Name: "verbose"}, "dropped"},
		{Option{Name: "no-slot", Value: "true"}, "--no-slot"},
		{Option{Name: "no-slot", Value: "off"}, "dropped"},
		{Option{Name: "no-slot", Value: "maybe"}, "expected no value: it is a flag"},
		{Option{Name: "max-rate", Blank: true}, "dropped"},
		{Option{Name: "max-rate"}, "expected a value: max-rate: RATE, e.g. 100M"},
		{Option{Name: "max_rate", Value: "1M"}, "expected its long name: max-rate"},
		{Option{Name: "c", Value: "fast"}, "expected its long name: checkpoint"},
		{Option{Name: "check", Value: "fast"}, "expected its full name: checkpoint"},
		{Option{Name: "nonsense"}, "pg_basebackup has no such option: remove it"},
		{Option{Name: ""}, "pg_basebackup has no such option: remove it"},
		{Option{Name: "format", Value: "tar"}, "dropped"},
		{Option{Name: "compress", Value: "gzip"}, "dropped"},
		{Option{Name: "label", Value: "a\nb"}, "expected a value without line breaks and other control characters"},
	} {
		out := BaseBackup().Filter([]Option{c.given}, 0)
		got := "dropped"
		switch {
		case len(out.Pass) > 0:
			got = out.Pass[0].String()
		case len(out.Refused) > 0:
			got = out.Refused[0].Why
		}
		if got != c.want {
			t.Errorf("%+v: got %q, want %q", c.given, got, c.want)
		}
	}
}

package hba

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/internal/postgres/proc"
)

func TestCheck_ServerJudges(t *testing.T) {
	pgtest.NeedSystem(t)
	dir, bin := pgtest.Dir(t), pgtest.Installed(t)
	data := datadir.New(filepath.Join(dir, "data"), dir, pgtest.Credential(t), zap.NewNop())
	pgtest.Run(t, filepath.Join(bin, "initdb"), "--no-sync", "--auth=trust", "--locale=C", "--pgdata="+data.Path())
	major, err := data.MajorVersion()
	if err = errors.Join(err, os.WriteFile(data.Path("names"), []byte("secret\n"), 0o644)); err != nil {
		t.Fatal(err)
	}
	c := Checker{
		Runner:  proc.Runner{Credential: pgtest.Credential(t), Log: zap.NewNop()},
		Program: filepath.Join(bin, "postgres"), Data: data, ConfigDir: data.Path(),
	}
	since := func(version int, before, after string) string {
		if major < version {
			return before
		}
		return after
	}
	const oauth = "host all all all oauth issuer=https://a scope=b"
	for _, tc := range []struct {
		File
		want string
	}{
		{lines("local all all peer", "hostssl all all all cert", "# comment", "host all @names 0/0 md5"), ""},
		{
			lines("hostssl all all all md5", "host all all 10.0.0.0/8 ident map=secret mpa=x", "host"),
			"line `host all all 10.0.0.0/8 ident …`: unrecognized authentication option name: \"mpa\"",
		},
		{lines("local all all peer map=my secret"), "`local all all peer …`: authentication option not in"},
		{lines("host all all all scram # secret"), "`host all all all scram`: invalid authentication method \"scram\""},
		{lines("host all all all sspi"), `"sspi": not supported by this build`},
		{lines("hostssl all all all md5", "host all @missing all md5"), "`host all @missing all md5`: could not open"},
		{lines("local all all @names"), "`local all all @names`: invalid authentication method"},
		{lines("# nothing"), "contains no rule"},
		{lines("local all all peer", "include_if_exists missing"), since(16, "`include_if_exists missing`", "")},
		{lines("host all all all radius radiusservers=127.0.0.1 radiussecrets=secret"), since(19, "", "radius")},
		{lines(`host all all all radius radiusservers=127.0.0.1 radiussecrets="""secret a"",""secret b"`), "radius"},
		{lines(oauth), "oauth"},
		{File{Ident: true, Lines: []string{"# nothing"}}, ""},
		{File{Ident: true, Lines: []string{"map a b", "map /( b"}}, "`map /( b`: invalid regular expression"},
		{File{Ident: true, Lines: []string{"map a", "map a b"}}, "`map a`: missing entry"},
		{File{Ident: true, Lines: []string{"include_if_exists missing"}}, since(16, "missing entry", "")},
	} {
		err := c.Check(t.Context(), tc.File)
		rejection, rejected := errors.AsType[*Rejection](err)
		if tc.want == "" && err != nil || tc.want != "" && (!rejected || !strings.Contains(err.Error(), tc.want)) ||
			rejected && strings.Contains(strings.Replace(rejection.Error(), "RADIUS secret list", "", 1), "secret") {
			t.Errorf("%q: got %v, want %q", tc.Lines, err, tc.want)
		}
	}
	if major >= 18 {
		err := c.Check(t.Context(), File{Lines: []string{oauth}, Validators: "library"})
		if err != nil && !strings.Contains(err.Error(), "not supported by this build") {
			t.Errorf("with a validator: %v", err)
		}
	}
	for _, pattern := range []string{data.Path("pgsql_tmp*"), data.StatePath("rule-check*")} {
		if left, _ := filepath.Glob(pattern); len(left) > 0 {
			t.Errorf("left behind: %q", left)
		}
	}

	if err := os.WriteFile(data.Path("global", "pg_control"), make([]byte, 8192), 0o600); err != nil {
		t.Fatal(err)
	}
	err = c.Check(t.Context(), lines("local all all peer"))
	if _, rejected := errors.AsType[*Rejection](err); err == nil || rejected {
		t.Errorf("a server that fails for another reason: got %v", err)
	}
}

func lines(all ...string) File { return File{Lines: all} }

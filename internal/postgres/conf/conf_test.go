package conf

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/pgha/pgha/internal/base/pgstate"
)

func TestQuote_MatchesPostgreSQLSyntax(t *testing.T) {
	for _, tc := range []struct{ in, want string }{
		{"on", `'on'`},
		{"", `''`},
		{`it's`, `'it''s'`},
		{`C:\wal\%p`, `'C:\\wal\\%p'`},
		{"a\nport = 1", `'a\nport = 1'`},
		{"a\r\nb", `'a\r\nb'`},
	} {
		got, err := Quote(tc.in)
		if err != nil || got != tc.want {
			t.Errorf("Quote(%q) = %s, %v; want %s", tc.in, got, err, tc.want)
		}
	}
	if _, err := Quote("a\x00b"); err == nil {
		t.Error("a zero byte was accepted")
	}
}

func TestParseFile_AcceptsPostgreSQLSyntax(t *testing.T) {
	text := strings.Join([]string{
		"# comment",
		"",
		"max_connections = 100\t\t# (change requires restart)",
		"port 5433",
		"  shared_buffers=128MB",
		"listen_addresses = 'localhost, ::1'",
		`search_path = '"$user", public'`,
		`archive_command = 'cp "%p" ''/a b/%f'' \\ \x \101'`,
		"include 'postgresql.base.conf'",
		"random_page_cost = 1.1",
		"wal_retrieve_retry_interval = -1",
		"auto_explain.log_min_duration = 5s",
		"PORT = 5434",
	}, "\r\n")
	got, err := ParseFile(text)
	if err != nil {
		t.Fatal(err)
	}
	want := []Setting{
		{"max_connections", "100"},
		{"port", "5433"},
		{"shared_buffers", "128MB"},
		{"listen_addresses", "localhost, ::1"},
		{"search_path", `"$user", public`},
		{"archive_command", `cp "%p" '/a b/%f' \ x A`},
		{"include", "postgresql.base.conf"},
		{"random_page_cost", "1.1"},
		{"wal_retrieve_retry_interval", "-1"},
		{"auto_explain.log_min_duration", "5s"},
		{"PORT", "5434"},
	}
	if d := cmp.Diff(want, got); d != "" {
		t.Error(d)
	}
	if m := SettingsMap(got); m["port"] != "5434" || m["include"] != "" {
		t.Errorf("map: %v", m)
	}
}

func TestParseFile_RejectsInvalidLines(t *testing.T) {
	for _, line := range []string{"a b c", "x = 'open", "= 3", "9a = 1", "x =", "x", "x = 'a' 'b'", "x = \"a\""} {
		if got, err := ParseFile(line); err == nil {
			t.Errorf("%q parsed as %v, want an error", line, got)
		}
	}
}

func TestRenderFile_RejectsInvalidNames(t *testing.T) {
	for _, name := range []string{"", "a b", "a=1\nb", "a.b.c", ".a", "a.", "1a", "a-b", "ä"} {
		if out, err := RenderFile(nil, []Setting{{name, "1"}}); err == nil {
			t.Errorf("name %q was rendered: %q", name, out)
		}
	}
}

func FuzzRenderFile_RoundTrip(f *testing.F) {
	f.Add("work_mem", "4MB", "a.b", "it's")
	f.Add("x", "\n\r\\'", "y", "''\\")
	f.Add("x", "\xff\xfe", "y", "\t")
	f.Fuzz(func(t *testing.T, n1, v1, n2, v2 string) {
		in := []Setting{{n1, v1}, {n2, v2}}
		text, err := RenderFile([]string{"made"}, in)
		if err != nil {
			return
		}
		if got := strings.Count(text, "\n"); got != 3 {
			t.Fatalf("%d lines: %q", got, text)
		}
		got, err := ParseFile(text)
		if err != nil {
			t.Fatalf("%q: %v", text, err)
		}
		if d := cmp.Diff(in, got); d != "" {
			t.Fatalf("%q: %s", text, d)
		}
	})
}

func FuzzParseFile_NeverPanics(f *testing.F) {
	f.Add("a = 'b\\")
	f.Fuzz(func(_ *testing.T, s string) { _, _ = ParseFile(s) })
}

func TestRenderConnInfo_OrdersAndQuotes(t *testing.T) {
	got, err := RenderConnInfo(map[string]string{
		"host": "10.0.0.1", "port": "5432", "user": "repl", "dbname": "postgres",
		"application_name": "node one", "passfile": `/a\b/it's`, "zzz": "1", "sslcert": "",
	})
	if err != nil {
		t.Fatal(err)
	}
	want := `dbname=postgres user=repl passfile='/a\\b/it\'s' host=10.0.0.1 port=5432 application_name='node one' zzz=1`
	if got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}

func FuzzRenderConnInfo_RoundTrip(f *testing.F) {
	f.Add("host", "a b", "'\\=")
	f.Add("password", "", "x\ny dbname=z")
	f.Fuzz(func(t *testing.T, k, v, v2 string) {
		in := map[string]string{k: v, "application_name": v2}
		text, err := RenderConnInfo(in)
		if err != nil {
			return
		}
		got, err := parseConnInfo(text)
		if err != nil {
			t.Fatalf("%q: %v", text, err)
		}
		for k, v := range in {
			if v == "" {
				delete(in, k)
			}
		}
		if d := cmp.Diff(in, got); d != "" {
			t.Fatalf("%q: %s", text, d)
		}
	})
}

func FuzzParseConnInfo_NeverPanics(f *testing.F) {
	f.Add(`a = 'b\' c`)
	f.Fuzz(func(_ *testing.T, s string) { _, _ = parseConnInfo(s) })
}

func TestRenderPassFile_EscapesColonsAndBackslashes(t *testing.T) {
	got, err := RenderPassFile([]PassEntry{{"::1", "5432", "*", "re:pl", `p\a:ss`}})
	if err != nil || got != "\\:\\:1:5432:*:re\\:pl:p\\\\a\\:ss\n" {
		t.Errorf("%q, %v", got, err)
	}
	if _, err := RenderPassFile([]PassEntry{{"h", "1", "*", "u", "a\nb"}}); err == nil {
		t.Error("a line break in a password was accepted")
	}
}

func TestMergePassFile_KeepsUnmanagedLines(t *testing.T) {
	const others = "# backups\n10.0.0.9:5432:*:backup:keep-me\n\n*:*:*:*:last"
	const one, two = "a:5432:*:repl:x\n", "b:5432:*:repl:x\nlocalhost:5432:*:repl:x\n"
	first := MergePassFile(others, one)
	if want := managedComment + "\n" + one + others + "\n"; first != want {
		t.Errorf("got\n%s\nwant\n%s", first, want)
	}
	if again := MergePassFile(first, one); again != first {
		t.Errorf("second merge changed the file:\n%s", again)
	}
	if next := MergePassFile(first, two); strings.Contains(next, "a:5432") || !strings.HasSuffix(next, others+"\n") ||
		len(parsePassFile(next)) != 4 {
		t.Errorf("got\n%s", next)
	}
	// An identical line without the comment is not duplicated.
	if next := MergePassFile(one, one); next != managedComment+"\n"+one {
		t.Errorf("got\n%s", next)
	}
}

func FuzzRenderPassFile_RoundTrip(f *testing.F) {
	f.Add("h", "u", "p:\\#")
	f.Fuzz(func(t *testing.T, host, user, password string) {
		in := []PassEntry{{host, "5432", "*", user, password}, {"localhost", "*", "*", user, password}}
		text, err := RenderPassFile(in)
		if err != nil {
			return
		}
		if d := cmp.Diff(in, parsePassFile(text)); d != "" {
			t.Fatalf("%q: %s", text, d)
		}
	})
}

func TestRenderSyncNames_MatchesPatroniFormat(t *testing.T) {
	for _, tc := range []struct {
		in   pgstate.SyncSetting
		want string
	}{
		{pgstate.SyncSetting{}, ""},
		{pgstate.SyncSetting{Wait: 1, Names: []string{"n1"}}, "n1"},
		{pgstate.SyncSetting{Wait: 2, Names: []string{"n2", "n1"}}, "2 (n1,n2)"},
		{pgstate.SyncSetting{Wait: 1, Names: []string{"n2", "n1"}}, "1 (n1,n2)"},
		{pgstate.SyncSetting{Any: true, Wait: 1, Names: []string{"a"}}, "ANY 1 (a)"},
		{pgstate.SyncSetting{Any: true, Wait: 2, Names: []string{"first", "b-1", `q"x`, "any"}}, `ANY 2 ("any","b-1","first","q""x")`},
		{pgstate.SyncSetting{Wait: 1, Names: []string{"*"}}, "*"},
	} {
		got, err := RenderSyncNames(tc.in)
		if err != nil || got != tc.want {
			t.Errorf("%+v: got %q, %v; want %q", tc.in, got, err, tc.want)
		}
	}
	for _, bad := range []pgstate.SyncSetting{
		{Any: true, Names: []string{"a"}}, {Any: true, Wait: 1}, {Wait: 1, Names: []string{""}},
	} {
		if got, err := RenderSyncNames(bad); err == nil {
			t.Errorf("%+v rendered as %q", bad, got)
		}
	}
}

func TestParseSyncNames_AcceptsAllSyntaxes(t *testing.T) {
	for _, tc := range []struct {
		in   string
		want pgstate.SyncSetting
	}{
		{"", pgstate.SyncSetting{}},
		{" ", pgstate.SyncSetting{}},
		{"*", pgstate.SyncSetting{Wait: 1, Names: []string{"*"}}},
		{"a, b", pgstate.SyncSetting{Wait: 1, Names: []string{"a", "b"}}},
		{"2 (a,b)", pgstate.SyncSetting{Wait: 2, Names: []string{"a", "b"}}},
		{"FIRST 2(a , \"b c\")", pgstate.SyncSetting{Wait: 2, Names: []string{"a", "b c"}}},
		{"any 1 (a)", pgstate.SyncSetting{Any: true, Wait: 1, Names: []string{"a"}}},
		{"first, any", pgstate.SyncSetting{Wait: 1, Names: []string{"first", "any"}}},
		{`"2"`, pgstate.SyncSetting{Wait: 1, Names: []string{"2"}}},
	} {
		got, err := ParseSyncNames(tc.in)
		if err != nil {
			t.Errorf("%q: %v", tc.in, err)
		}
		if d := cmp.Diff(tc.want, got); d != "" {
			t.Errorf("%q: %s", tc.in, d)
		}
	}
	for _, bad := range []string{"ANY 1", "2 (a", "0 (a)", "a b", "a,", ",a", `"a`, "(a)", `""`, "ANY 1 a", "1 ()"} {
		if got, err := ParseSyncNames(bad); err == nil {
			t.Errorf("%q parsed as %+v, want an error", bad, got)
		}
	}
}

func FuzzRenderSyncNames_RoundTrip(f *testing.F) {
	f.Add(true, 1, "a", `b"c`)
	f.Add(false, 2, "*", "first")
	f.Fuzz(func(t *testing.T, quorum bool, num int, a, b string) {
		in := pgstate.SyncSetting{Any: quorum, Wait: num, Names: []string{a, b}}
		text, err := RenderSyncNames(in)
		if err != nil {
			return
		}
		got, err := ParseSyncNames(text)
		if err != nil {
			t.Fatalf("%q: %v", text, err)
		}
		in.Names = []string{min(a, b), max(a, b)}
		if d := cmp.Diff(in, got); d != "" {
			t.Fatalf("%q: %s", text, d)
		}
	})
}

func FuzzParseSyncNames_NeverPanics(f *testing.F) {
	f.Add("ANY 1 (")
	f.Fuzz(func(_ *testing.T, s string) { _, _ = ParseSyncNames(s) })
}

func TestRenderLines_RejectsMultilineItems(t *testing.T) {
	got, err := RenderLines([]string{"made"}, []string{"local all all trust\n", "# note"})
	if err != nil || got != "# made\nlocal all all trust\n# note\n" {
		t.Errorf("%q, %v", got, err)
	}
	for _, bad := range []string{"a\nb", `host all all all reject \`, "a\x00"} {
		if got, err := RenderLines(nil, []string{bad}); err == nil {
			t.Errorf("%q was rendered as %q", bad, got)
		}
	}
}

func TestSameValue_NormalizesUnitsAndBooleans(t *testing.T) {
	for _, tc := range []struct {
		a, b, vartype, unit string
		want                bool
	}{
		{"64MB", "65536", "integer", "kB", true},
		{"64MB", "65536kB", "integer", "kB", true},
		{"1GB", "131072", "integer", "8kB", true},
		{"64MB", "64", "integer", "kB", false},
		{"2s", "2000", "integer", "ms", true},
		{"1min", "60", "integer", "s", true},
		{"1h", "60", "integer", "min", true},
		{"2ms", "2", "real", "ms", true},
		{"1.50", "1.5", "real", "", true},
		{"100", "101", "integer", "", false},
		{"1kB", "1s", "integer", "", false},
		{"YES", "on", "bool", "", true},
		{"t", "1", "bool", "", true},
		{"of", "false", "bool", "", true},
		{"o", "on", "bool", "", false},
		{"true", "off", "bool", "", false},
		{"Replica", "replica", "enum", "", true},
		{"remote_apply", "on", "enum", "", false},
		{"10", "10.0", "string", "", false},
	} {
		if got := SameValue(tc.a, tc.b, tc.vartype, tc.unit); got != tc.want {
			t.Errorf("SameValue(%q, %q, %s, %q) = %v", tc.a, tc.b, tc.vartype, tc.unit, got)
		}
	}
}

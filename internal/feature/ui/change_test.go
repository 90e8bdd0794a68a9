package ui

import (
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
)

const workMem = Path + "/settings/postgresql.parameters.work_mem"

func TestSetting_ReviewThenSave(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	v, before := s.signIn(), s.storedConfig()
	review := s.do(v, workMem, url.Values{"value": {"16MB"}})
	s.want(review, http.StatusOK, "work_mem: 4MB</del>", "work_mem: 16MB</ins>", "no member could validate",
		"pghactl edit-config orders --set postgresql.parameters.work_mem=16MB")
	if s.storedConfig() != before {
		t.Fatal("the review changed the configuration")
	}
	s.want(s.do(v, workMem, url.Values{"value": {"16MB"}, "revision": {hidden(review, "revision")}}), http.StatusSeeOther)
	if got := s.storedConfig(); !strings.Contains(got, `"work_mem":"16MB"`) || !strings.Contains(got, `"max_connections":200`) {
		t.Errorf("stored %s", got)
	}
	s.wantLog("web UI action succeeded", "work_mem=16MB")

	review = s.do(v, workMem, url.Values{"value": {""}})
	s.want(s.do(v, workMem, url.Values{"value": {""}, "revision": {hidden(review, "revision")}}), http.StatusSeeOther)
	if got := s.storedConfig(); strings.Contains(got, "work_mem") {
		t.Errorf("an empty value did not remove the setting: %s", got)
	}
}

func (s *site) wantLog(message, command string) {
	s.t.Helper()
	for _, entry := range s.logs.FilterMessage(message).All() {
		f := entry.ContextMap()
		if f["user"] == user && strings.HasPrefix(f["remote"].(string), "127.0.0.1:") && strings.Contains(f["command"].(string), command) {
			return
		}
	}
	s.t.Errorf("the log lacks %q with user, address and %q: %v", message, command, s.logs.All())
}

func TestSetting_ConcurrentChangeIsKept(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	v := s.signIn()
	review := s.do(v, workMem, url.Values{"value": {"16MB"}})
	other := strings.Replace(s.storedConfig(), "4MB", "8MB", 1)
	s.put(dcs.KeyConfig, other)
	s.want(s.do(v, workMem, url.Values{"value": {"16MB"}, "revision": {hidden(review, "revision")}}),
		http.StatusConflict, "another client changed", "work_mem: 8MB</del>", `value="16MB"`)
	if s.storedConfig() != other {
		t.Errorf("overwrote the concurrent change: %s", s.storedConfig())
	}
}

func TestSetting_InvalidValue(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	v, before := s.signIn(), s.storedConfig()
	revision := hidden(s.do(v, workMem, url.Values{"value": {"16MB"}}), "revision")
	for _, c := range []struct {
		path, value string
		want        []string
	}{
		{Path + "/settings/ttl", "5", []string{"expected at least loop_wait", "raise ttl to 9", `value="5"`}},
		{Path + "/settings/ttl", "soon", []string{"ttl", "soon", "number of seconds", `value="soon"`}},
		{workMem, "1MB'\narchive_command='id", []string{"work_mem: invalid value", "such as 64MB"}},
		{workMem, markup, []string{`value="&lt;img`}},
	} {
		r := s.do(v, c.path, url.Values{"value": {c.value}, "revision": {revision}})
		s.want(r, http.StatusUnprocessableEntity, append(c.want, `aria-invalid="true"`)...)
		if s.storedConfig() != before || strings.Contains(r.body, "--allow-invalid") || strings.Contains(r.body, markup) {
			t.Errorf("value %q: stored %s, page %s", c.value, s.storedConfig(), r.body)
		}
	}
}

func TestSetting_CommandsAreRefused(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	v, before := s.signIn(), s.storedConfig()
	revision := hidden(s.do(v, workMem, url.Values{"value": {"16MB"}}), "revision")
	names := []string{
		"postgresql", "postgresql.parameters", "postgresql.callbacks.on_start", "postgresql.pre_promote", "postgresql.pg_hba",
		"postgresql.recovery_conf.restore_command", "postgresql.parameters_primary.archive_command", "postgresql.custom_conf",
		"standby_cluster.restore_command", "pgha.backup", "pgha.backup.verify.probe", "pgha.restore.id", "pgha.declared.ttl", "ttl.x",
	}
	for name := range strings.FieldsSeq(`archive_command ARCHIVE_COMMAND archive_library restore_command include jit_provider
		ssl_passphrase_command shared_preload_libraries session_preload_libraries dynamic_library_path log_directory
		plperl.on_init work_mem.x`) {
		names = append(names, parametersPrefix+name)
	}
	for _, name := range names {
		s.want(s.do(v, Path+"/settings/"+name, url.Values{"value": {"id"}, "revision": {revision}}), http.StatusForbidden, "protected")
	}
	if s.storedConfig() != before {
		t.Errorf("stored %s", s.storedConfig())
	}
	page := s.do(v, Path+"/settings", nil)
	if s.want(page, http.StatusOK, "archive_command"); strings.Contains(page.body, "hunter2") {
		t.Error("the page shows the value of a protected setting")
	}
}

func TestAllowlist_OnlyHarmlessKnownSettings(t *testing.T) {
	risky := regexp.MustCompile(`command|librar|provider|path|dir|_file$|filename|include|ssl|passw|conninfo|callback`)
	defaults := defaultsOf(frames()["one"].View.Source, 18)
	for _, name := range editableSettings() {
		parameter, isParameter := strings.CutPrefix(name, parametersPrefix)
		switch {
		case risky.MatchString(name):
			t.Errorf("%s may name a command, library or file", name)
		case isParameter && (strings.Contains(parameter, ".") || !config.Parameter{Name: parameter}.Known()):
			t.Errorf("%s is not a parameter of PostgreSQL", name)
		case !isParameter && defaults[name] == "":
			t.Errorf("%s has no default to display", name)
		}
	}
}

func TestSettings_DefaultFollowsPostgresVersion(t *testing.T) {
	t.Parallel()
	for major, want := range map[int]string{18: "<code>64</code>", 19: "<code>128</code>"} {
		s := newSite(t, func(o *Options, _ *config.Config) { o.PostgresMajor = func() int { return major } })
		s.want(s.do(visitor{}, Path+"/settings?q=max_locks", nil), http.StatusOK, want)
	}
}

func TestSettings_SearchAndSource(t *testing.T) {
	t.Parallel()
	s := newSite(t, func(_ *Options, c *config.Config) {
		c.PostgreSQL.Parameters = map[string]string{"work_mem": "32MB", "max_connections": "77"}
	})
	s.want(s.do(visitor{}, Path+"/settings?q=work+mem", nil), http.StatusOK, "32MB", "file of a", "maintenance_work_mem")
	r := s.do(visitor{}, Path+"/settings?q=max_conn", nil)
	if s.want(r, http.StatusOK, "<code>200</code>", "after a restart"); strings.Contains(r.body, "work_mem") {
		t.Error("the search did not filter")
	}
}

func TestAction_NeedsTheMemberName(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	v := s.signIn()
	for _, action := range []string{"failover", "restart", "reinit"} {
		path := Path + "/actions/" + action + "?member=b"
		s.want(s.do(v, path, nil), http.StatusOK, "pghactl "+action+" orders")
		for _, typed := range []string{"", "c"} {
			s.want(s.do(v, path, url.Values{"leader": {"a"}, "confirm": {typed}}), http.StatusUnprocessableEntity,
				"Member name: &#34;"+typed+"&#34;", "Type b to confirm", `name="confirm" value="`+typed+`"`)
		}
	}
	if jobs := s.jobs.list(); len(jobs) > 0 {
		t.Fatalf("started %v", jobs)
	}
	s.want(s.do(v, Path+"/actions/restart?member=b", url.Values{"leader": {"a"}, "confirm": {"b"}}), http.StatusSeeOther)
	eventually(t, "the restart to fail, because b has no agent", func() bool { return s.jobs.list()[0].Tone == toneCritical })
	s.wantLog("web UI action started", "pghactl restart orders b")
	s.wantLog("web UI action failed", "pghactl restart orders b")
	s.want(s.do(v, Path+"/actions", nil), http.StatusOK, "has not published an API address")
	const unchecked = `<div class="field"><code`
	eventually(t, "the checks", func() bool { return !strings.Contains(s.do(v, Path+"/actions", nil).body, unchecked) })
	if !strings.Contains(s.do(visitor{}, Path+"/actions", nil).body, unchecked) {
		t.Error("the pre-flight checks ran without a session")
	}
}

func TestAction_Refused(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	v := s.signIn()
	for path, c := range map[string]struct {
		leader string
		code   int
		text   string
	}{
		"switchover?member=b":       {"c", http.StatusConflict, "leader changed"},
		"switchover?member=a":       {"a", http.StatusConflict, "already the leader"},
		"reinit?member=a":           {"a", http.StatusConflict, "cannot be reinitialized"},
		"resume":                    {"a", http.StatusConflict, "is off already"},
		"restart?member=x":          {"a", http.StatusNotFound, "its members are: a, b, c"},
		"restart":                   {"a", http.StatusNotFound, "has no member"},
		"backup?type=full":          {"a", http.StatusConflict, "no backup repository is configured"},
		"rolling-restart?members=x": {"a", http.StatusNotFound, "use pending, upgraded or all"},
		"backup?type=huge":          {"a", http.StatusNotFound, "use full, differential, incremental"},
	} {
		s.want(s.do(v, Path+"/actions/"+path, url.Values{"leader": {c.leader}, "confirm": {"a"}}), c.code, c.text)
	}
	if jobs := s.jobs.list(); len(jobs) > 0 {
		t.Errorf("started %v", jobs)
	}
}

func TestAction_SubmittedTwiceStartsOnce(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	v, path := s.signIn(), Path+"/actions/restart?member=b"
	form := url.Values{"leader": {"a"}, "confirm": {"b"}, "id": {hidden(s.do(v, path, nil), "id")}}
	s.want(s.do(v, path, form), http.StatusSeeOther)
	s.put(dcs.KeyLeader, "c") // as if the first request had moved the leader
	s.want(s.do(v, path, form), http.StatusSeeOther)
	if jobs := s.jobs.list(); len(jobs) != 1 {
		t.Errorf("started %v", jobs)
	}
}

func TestAction_SignInReturnsToTheForm(t *testing.T) {
	t.Parallel()
	s, path := newSite(t), Path+"/actions/restart?member=b"
	if next := hidden(s.do(visitor{}, path, url.Values{"confirm": {"b"}}), "next"); next != path {
		t.Errorf("the sign-in leads to %q", next)
	}
}

func TestSettings_ValuesOfTheServer(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	v := s.signIn()
	for query, texts := range map[string][]string{
		"shared_buffers":    {"<code>4096MB</code>", "pgha.tune on a"},
		"temp_buffers":      {"<code>8MB</code>", "PostgreSQL&#39;s default"},
		"statement_timeout": {"<code>500ms</code>", "ALTER SYSTEM on a"},
		"log_line_prefix":   {"hidden</span>", "pgha.tune on a"},
		"wal_buffers":       {"unknown: PostgreSQL has not responded"},
	} {
		s.want(s.do(v, Path+"/settings?q="+query, nil), http.StatusOK, texts...)
	}
}

func TestSetting_ReviewNamesTheRisk(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	v := s.signIn()
	const none = ""
	risks := regexp.MustCompile(`Without a unit[^<]*|[^>]*does not fit into the memory[^<]*|After this change[^<]*`)
	for change, want := range map[string]string{
		parametersPrefix + "shared_buffers=256":   "Without a unit, 256 means 2MB.",
		parametersPrefix + "statement_timeout=1":  "Without a unit, 1 means 1ms.",
		parametersPrefix + "shared_buffers=900GB": "900GB does not fit into the memory of a, which has 16 GiB.",
		"synchronous_mode=off":                    "After this change, a failover can lose commits.",
		parametersPrefix + "statement_timeout=0":  none,
		parametersPrefix + "shared_buffers=2GB":   none,
		parametersPrefix + "max_connections=300":  none,
		"synchronous_mode=true":                   none,
	} {
		name, value, _ := strings.Cut(change, "=")
		r := s.do(v, Path+"/settings/"+name, url.Values{"value": {value}})
		if s.want(r, http.StatusOK); risks.FindString(r.body) != want {
			t.Errorf("%s: got %q, want %q", change, risks.FindString(r.body), want)
		}
	}
}

func TestSettings_SavedOnlyAfterASave(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	v, form := s.signIn(), url.Values{"value": {"16MB"}}
	form.Set("revision", hidden(s.do(v, workMem, form), "revision"))
	s.want(s.do(v, workMem, form), http.StatusSeeOther)
	link := s.do(v, workMem, form).header.Get("Location") // a double click
	s.want(s.do(v, link, nil), http.StatusOK, "Saved work_mem.", "<code>16MB</code>")
	for who, r := range map[string]response{
		"another session": s.do(s.signIn(), link, nil),
		"a made-up link":  s.do(v, Path+"/settings?saved=synchronous_mode", nil),
	} {
		if strings.Contains(r.body, "Saved") {
			t.Errorf("%s shows a change as saved", who)
		}
	}
}

package postgres

import (
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// restartWith writes the configuration and restarts the server. It returns a *StartError if the server exits.
func (n *node) restartWith(p map[string]string) (failure error) {
	n.configure(ConfigSpec{Parameters: p})
	n.pm.Stop()
	bin, args, env := n.Config.StartArgs()
	n.pm = pgtest.Launch(n.t, bin, args, env)
	pgtest.Wait(n.t, "the server has exited or accepts connections", func() (bool, string) {
		select {
		case <-n.pm.Done():
			failure = &StartError{Output: n.pm.Log()}
			return true, ""
		default:
			r, err := n.Status.Ready(n.t.Context())
			return r == Accepting, r.String() + n.pm.Log() + errorText(err)
		}
	})
	return failure
}

// failTimes returns a retry function that fails n times with failure and then succeeds.
func failTimes(n int, failure error) func() error {
	return func() error {
		if n--; n >= 0 {
			return failure
		}
		return nil
	}
}

// PostgreSQL accepts these values when parsing the configuration, but fails to start with them.
func TestHoldBack_RevertsOnlyParametersThatPreventStartup(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	a.must(a.Config.RecordStarted())
	for _, bad := range []map[string]string{
		{"ssl": "on"},
		{"huge_pages": "on"},
		{"shared_buffers": "7TB"},
		{"unix_socket_directories": "/nowhere"},
		{"pg_stat_statements.max": "1073741823"},
		{"shared_preload_libraries": "missing, auto_explain, $libdir/missing_too"},
		{"shared_preload_libraries": "missing", "shared_buffers": "7TB", "ssl": "on"},
	} {
		p := a.parameters()
		p[preloadSetting] = "pg_stat_statements"
		maps.Copy(p, bad)
		p["work_mem"], p["max_files_per_process"] = "7MB", "900" // harmless
		failure := a.restartWith(p)
		if failure == nil {
			if bad["huge_pages"] == "" { // the host may have huge pages
				t.Errorf("the server starts with %v", bad)
			}
			continue
		}
		if err := a.Config.HoldBack(failure, func() error { return a.restartWith(p) }); err != nil {
			t.Fatalf("%v is not held back: %v", bad, err)
		}
		got := problem.Strings(a.Config.HeldBack())
		for name, value := range bad {
			if len(got) != len(bad) || !strings.Contains(strings.Join(got, " "), name+": PostgreSQL failed to start with "+value) {
				t.Errorf("%s = %s: %q", name, value, got)
			}
		}
		if got := a.sql("SELECT current_setting('max_files_per_process') || current_setting('work_mem')"); got != "9007MB" {
			t.Errorf("%v: the server has %s, want the new values", bad, got)
		}
		if got := a.sql("SHOW shared_preload_libraries"); strings.Contains(p[preloadSetting], "auto_explain") && got != "auto_explain" {
			t.Errorf("shared_preload_libraries = %q, want the library that exists", got)
		}
		a.configure(ConfigSpec{Parameters: a.parameters()})
		if got := a.Config.HeldBack(); len(got) != 0 {
			t.Errorf("still held back after the cause was removed: %q", got)
		}
	}
	p := a.parameters()
	p["ssl"] = "on"
	a.configure(ConfigSpec{Parameters: p})
	if a.Config.HoldBack(nil, nil) != nil {
		t.Error("HoldBack retried a start that had not failed because of parameters")
	}
}

// ALTER SYSTEM accepts values that fail only at the next start.
func TestHoldBack_RevertsAlterSystem(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	a.sql("ALTER SYSTEM SET max_files_per_process = 900")
	a.must(a.Config.RecordStarted())
	a.sql("ALTER SYSTEM SET max_files_per_process = 800")
	a.sql("ALTER SYSTEM SET shared_buffers = '7TB'")
	a.sql("ALTER SYSTEM SET work_mem = '7MB'")
	failure := a.restartWith(a.parameters())
	operators, err := os.ReadFile(a.Data.Path(autoConf))
	a.must(err)
	if a.Config.HoldBack(failure, failTimes(99, failure)) == nil {
		t.Fatal("HoldBack succeeded although every start failed")
	}
	if b, err := os.ReadFile(a.Data.Path(autoConf)); err != nil || string(b) != string(operators) ||
		len(a.Config.HeldBack()) != 0 {
		t.Errorf("the operator's file was not restored: %s %v %q", b, err, a.Config.HeldBack())
	}
	a.must(a.Config.HoldBack(failure, func() error { return a.restartWith(a.parameters()) }))
	if got := a.sql("SELECT current_setting('max_files_per_process') || current_setting('work_mem')"); got != "8007MB" {
		t.Errorf("the server has %s", got)
	}
	if got := strings.Join(problem.Strings(a.Config.HeldBack()), " "); !strings.Contains(got, "shared_buffers = '7TB'") ||
		strings.Contains(got, "work_mem") || strings.Contains(got, "max_files_per_process") {
		t.Errorf("HeldBack() = %q", got)
	}
	a.sql("ALTER SYSTEM SET max_files_per_process = 700")
	if got := a.Config.HeldBack(); len(got) != 0 {
		t.Errorf("HeldBack() = %q after another ALTER SYSTEM", got)
	}
}

// The operator's fix takes effect immediately, and a later failure does not overwrite it with the rejected value.
func TestHoldBack_KeepsOperatorsFix(t *testing.T) {
	t.Parallel()
	n := newNode(t, "n")
	n.initDB()
	n.configure(ConfigSpec{Parameters: n.parameters()})
	n.must(n.Config.RecordStarted())
	altered := func(line string) { n.must(os.WriteFile(n.Data.Path(autoConf), []byte(line), 0o600)) }
	altered("shared_buffers = '7TB'\n")
	const remedy = "shared_buffers = '64MB'\n"
	failure := &StartError{Output: "FATAL:  no memory"}
	_ = n.Config.HoldBack(failure, func() error {
		if len(n.Config.HeldBack()) != 1 {
			t.Errorf("not held back: %q", n.Config.HeldBack())
		}
		altered(remedy)
		if got := n.Config.HeldBack(); len(got) != 0 {
			t.Errorf("HeldBack() = %q after the fix", got)
		}
		return failure
	})
	if b, err := os.ReadFile(n.Data.Path(autoConf)); err != nil || string(b) != remedy {
		t.Errorf("the fix was overwritten: %q %v", b, err)
	}
}

// The values from a standby's last start may be unset or lower than the primary's current ones. Falling back to them
// would make replay, and thus every start, fail.
func TestHoldBack_KeepsMinimumsRequiredByPrimary(t *testing.T) {
	t.Parallel()
	n := newNode(t, "n")
	n.initDB()
	p := n.parameters()
	p["max_worker_processes"] = "60"
	n.configure(ConfigSpec{Parameters: p})
	n.launch()
	n.pm.Stop() // pg_control now records 60
	for before, given := range map[string]string{"9": "70", "": "70", "8": "20"} {
		delete(p, "huge_pages")
		delete(p, "max_worker_processes")
		if before != "" {
			p["max_worker_processes"] = before
		}
		n.configure(ConfigSpec{Parameters: p})
		n.must(n.Config.RecordStarted())
		p["huge_pages"], p["max_worker_processes"] = "on", given
		n.configure(ConfigSpec{Standby: true, Parameters: p})
		failure := &StartError{Output: "FATAL:  no memory"}
		n.must(n.Config.HoldBack(failure, failTimes(2, failure))) // resetting one of them alone does not help
		n.configure(ConfigSpec{Standby: true, Parameters: p})
		_, args, _ := n.Config.StartArgs()
		text, err := os.ReadFile(n.mainFile())
		if err != nil || !slices.Contains(args, "--max_worker_processes=60") ||
			!strings.Contains(string(text), "\nmax_worker_processes = '60'\n") {
			t.Errorf("%q before, %s now: the start gets %q and\n%s%v", before, given, args, text, err)
		}
		held := strings.Join(problem.Strings(n.Config.HeldBack()), "\n")
		if strings.Contains(held, "start with 70 and uses 60") != (given == "70") ||
			!strings.Contains(held, "huge_pages") || strings.Contains(held, "start with 60") {
			t.Errorf("%q before, %s now: %s", before, given, held)
		}
	}
}

func errorText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

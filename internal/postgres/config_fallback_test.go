package postgres

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/internal/problem"
)

// PostgreSQL accepts these values when parsing the configuration, but fails to start with them.
func TestHoldBack_RevertsParametersThatPreventStartup(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	if err := a.RecordStarted(); err != nil {
		t.Fatal(err)
	}
	for name, value := range map[string]string{
		"ssl": "on", "huge_pages": "on", "shared_buffers": "7TB", "unix_socket_directories": "/nowhere",
		"shared_preload_libraries": "no_such_library", "log_timezone": "UTC",
	} {
		p := a.parameters()
		p[name], p["work_mem"] = value, "7MB"
		p["max_files_per_process"] = "900" // harmless, but held back together with the bad value
		a.configure(ConfigSpec{Parameters: p})
		a.pm.Stop()
		bin, args, env := a.StartArgs()
		a.pm = pgtest.Launch(t, bin, args, env)
		started := false
		pgtest.Wait(t, "the server has exited or accepts connections", func() (bool, string) {
			select {
			case <-a.pm.Done():
				return true, ""
			default:
				r, err := a.Ready(t.Context())
				started = r == Accepting
				return started, r.String() + a.pm.Log() + errorText(err)
			}
		})
		if started {
			if name != "log_timezone" && name != "huge_pages" { // the host may have huge pages
				t.Errorf("the server starts with %s = %s", name, value)
			}
			continue
		}
		if !a.HoldBack(&StartError{Output: a.pm.Log()}) {
			t.Errorf("%s = %s is not held back", name, value)
		}
		a.configure(ConfigSpec{Parameters: p})
		a.launch()
		if got := a.HeldBack(); len(got) != 2 || !strings.Contains(strings.Join(problem.Strings(got), " "),
			name+": PostgreSQL failed to start with "+value) {
			t.Errorf("%s = %s: %q", name, value, got)
		}
		if got := a.sql("SHOW work_mem"); got != "7MB" {
			t.Errorf("work_mem = %s, want the new value", got)
		}
		delete(p, name)
		if own, ok := a.parameters()[name]; ok {
			p[name] = own
		}
		a.configure(ConfigSpec{Parameters: p})
		if got := a.HeldBack(); len(got) != 0 {
			t.Errorf("still held back after the cause was removed: %q", got)
		}
	}
	if a.HoldBack(&StartError{Class: ClassData}) || a.HoldBack(nil) {
		t.Error("HoldBack returned true for a failure unrelated to parameters")
	}
}

// ALTER SYSTEM accepts values that fail only at the next start.
func TestHoldBack_RevertsAlterSystem(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	a.sql("ALTER SYSTEM SET max_files_per_process = 900")
	a.must(a.RecordStarted())
	a.sql("ALTER SYSTEM SET max_files_per_process = 800")
	a.sql("ALTER SYSTEM SET shared_buffers = '7TB'")
	a.sql("ALTER SYSTEM SET work_mem = '7MB'")
	a.pm.Stop()
	bin, args, env := a.StartArgs()
	a.pm = pgtest.Launch(t, bin, args, env)
	<-a.pm.Done()
	failure := &StartError{Output: a.pm.Log()}
	operators, err := os.ReadFile(a.Data.Path(autoConf))
	a.must(err)
	if !a.HoldBack(failure) {
		t.Fatalf("nothing is held back after %s", a.pm.Log())
	}
	a.UndoHoldBack()
	if b, err := os.ReadFile(a.Data.Path(autoConf)); err != nil || string(b) != string(operators) ||
		len(a.HeldBack()) != 0 {
		t.Errorf("the operator's file was not restored: %s %v %q", b, err, a.HeldBack())
	}
	a.HoldBack(failure)
	a.launch()
	if got := a.sql("SELECT current_setting('max_files_per_process') || current_setting('work_mem')"); got != "9007MB" {
		t.Errorf("the server has %s", got)
	}
	if got := strings.Join(problem.Strings(a.HeldBack()), " "); !strings.Contains(got, "shared_buffers = '7TB'") ||
		strings.Contains(got, "work_mem") {
		t.Errorf("HeldBack() = %q", got)
	}
	a.sql("ALTER SYSTEM SET max_files_per_process = 700")
	if got := a.HeldBack(); len(got) != 0 {
		t.Errorf("HeldBack() = %q after another ALTER SYSTEM", got)
	}
}

// The operator's fix takes effect immediately, and a later failure does not overwrite it with the rejected value.
func TestHoldBack_KeepsOperatorsFix(t *testing.T) {
	t.Parallel()
	n := newNode(t, "n")
	n.initDB()
	n.configure(ConfigSpec{Parameters: n.parameters()})
	n.must(n.RecordStarted())
	altered := func(line string) { n.must(os.WriteFile(n.Data.Path(autoConf), []byte(line), 0o600)) }
	altered("shared_buffers = '7TB'\n")
	if !n.HoldBack(&StartError{Output: "FATAL:  no memory"}) || len(n.HeldBack()) != 1 {
		t.Fatalf("not held back: %q", n.HeldBack())
	}
	const remedy = "shared_buffers = '64MB'\n"
	altered(remedy)
	if got := n.HeldBack(); len(got) != 0 {
		t.Errorf("HeldBack() = %q after the fix", got)
	}
	n.UndoHoldBack()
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
		n.must(n.RecordStarted())
		p["huge_pages"], p["max_worker_processes"] = "on", given
		n.configure(ConfigSpec{Standby: true, Parameters: p})
		if !n.HoldBack(&StartError{Output: "FATAL:  no memory"}) {
			t.Fatal("nothing is held back")
		}
		n.configure(ConfigSpec{Standby: true, Parameters: p})
		_, args, _ := n.StartArgs()
		text, err := os.ReadFile(n.mainFile())
		if err != nil || !slices.Contains(args, "--max_worker_processes=60") ||
			!strings.Contains(string(text), "\nmax_worker_processes = '60'\n") {
			t.Errorf("%q before, %s now: the start gets %q and\n%s%v", before, given, args, text, err)
		}
		held := strings.Join(problem.Strings(n.HeldBack()), "\n")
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

package internal_test

import (
	"fmt"
	"go/ast"
	"go/token"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/election"
)

// wait is a row of the table "How long things may take" in docs/operations.md.
type wait struct {
	row      string // how it begins
	bounds   string // the constants of a minute and more that it tells of
	programs string // the external programs that it is about
	test     string // who sees it end, or told of; needed where it may last for more than a minute
}

func waits() []wait {
	const whole, waitedFor = "TestLifeOfWaitsThatEnd", "TestLifeOfAPrimaryThatIsWaitedFor"
	return []wait{
		{row: "an answer of etcd"},
		{row: "the agent's own log"},
		{row: "a checkpoint before", bounds: "member.FastPatience", test: whole},
		{row: "`pghactl restart`", bounds: "agent.restartPatience", test: whole},
		{row: "a clean shutdown", bounds: "daemon.defaultStopTimeout"},
		{row: "a standby's receiver that looks up"},
		{row: "a standby's receiver that has no connection"},
		{row: "etcd, when an agent"},
		{row: "the archiver", bounds: "server.archiveTime postgres.archiveTimeout", programs: "archive_command", test: waitedFor},
		{row: "receivers of log"},
		{row: "`before_stop`, `pre_promote`", programs: "before_stop pre_promote", test: whole},
		{row: "a callback", bounds: "callback.callbackTime", programs: "callback", test: whole},
		{row: "crash recovery of a primary", test: "TestDecide"},
		{row: "crash recovery of a standby", test: "TestWhatAServerRecoversIsSeen"},
		{row: "where the log", bounds: "member.logEndTime", test: "TestTheLogOfAKilledServerEndsWhereItsRecoveryWillEnd"},
		{row: "a promotion", bounds: "server.promotePatience", test: waitedFor},
		{row: "`initdb`", bounds: "postgres.initTimeout", programs: "initdb", test: whole},
		{row: "`post_bootstrap`", programs: "post_bootstrap", test: whole},
		{row: "a copy", bounds: "postgres.backupStallTimeout", programs: "pg_basebackup", test: whole},
		{row: "`pg_rewind`", programs: "pg_rewind", test: "TestALongJobIsToldOf"},
		{row: "the first checkpoint", bounds: "election.checkpointTimeout member.checkpointTime", test: "TestLifeARejoinTakesTheWayThatWorks"},
		{row: "a comparison"},
		{row: "the other end"},
		{row: "a standby that a commit", test: "TestWaitsThatComeAndGoAreSeenAtOneMoment"},
		{row: "`restore_command`", bounds: "postgres.archiveMissingTimeout", programs: "restore_command", test: "TestAnArchiveThatHangsIsToldOf"},
		{row: "a new logical", bounds: "member.logicalSlotTime"},
		{row: "a replication slot", test: "TestSlotsThatCannotBeSetAreToldOf"},
		{row: "`archive_command`", test: "TestWhatKeepsClientsFromWritingIsFound"},
		{row: "`--version`", programs: "postgres --version"},
	}
}

// TestEveryWaitIsInTheTable: what is waited for has an end that its operator can look up, and that somebody has seen.
func TestEveryWaitIsInTheTable(t *testing.T) {
	_, table, _ := strings.Cut(string(read(t, "docs/operations.md")), "\n## How long things may take\n")
	table, _, _ = strings.Cut(table, "\n## ")
	var rows []string
	for line := range strings.Lines(table) {
		if strings.HasPrefix(line, "| ") && !strings.HasPrefix(line, "| what is waited for") {
			rows = append(rows, strings.TrimSpace(line))
		}
	}
	tests := testNames(t)
	told, started := longBounds(t), startedPrograms(t)
	for _, w := range waits() {
		i := slices.IndexFunc(rows, func(row string) bool { return strings.HasPrefix(row, "| "+w.row) })
		if i < 0 {
			t.Errorf("no row %q in the table", w.row)
			continue
		}
		row := rows[i]
		rows = slices.Delete(rows, i, i+1)
		for name := range strings.FieldsSeq(w.bounds) {
			if words := fmt.Sprintf("%d min", told[name]/time.Minute); told[name] == 0 || !strings.Contains(row, words) {
				t.Errorf("%s is %s, and its row does not say %q: %s", name, told[name], words, row)
			}
			delete(told, name)
		}
		for name := range strings.FieldsSeq(w.programs) {
			if !started[name] {
				t.Errorf("nobody starts %s any more: %s", name, row)
			}
			delete(started, name)
		}
		if most := strings.Split(row, "|")[2]; w.test == "" && lastsLong(most) || w.test != "" && !tests[w.test] {
			t.Errorf("no test %q sees this wait end: %s", w.test, row)
		}
	}
	for _, row := range rows {
		t.Errorf("a row that waits() in this file does not know: %s", row)
	}
	for name, d := range told {
		t.Errorf("%s bounds a wait to %s: it needs a row in docs/operations.md, a test that sees it pass, and a place in waits() here", name, d)
	}
	for name := range started {
		t.Errorf("%s is started: how long it may take needs a row in docs/operations.md, and a place in waits() here", name)
	}
}

// lastsLong says that something may last for more than a minute.
func lastsLong(most string) bool {
	for _, m := range regexp.MustCompile(`(\d+) min`).FindAllStringSubmatch(most, -1) {
		if m[1] != "1" {
			return true
		}
	}
	return strings.Contains(most, "no end")
}

func testNames(t *testing.T) map[string]bool {
	names := map[string]bool{}
	for _, file := range files(t, func(path string) bool { return strings.HasSuffix(path, "_test.go") }) {
		for _, m := range regexp.MustCompile(`(?m)^func (Test\w+)\(`).FindAllSubmatch(read(t, file), -1) {
			names[string(m[1])] = true
		}
	}
	return names
}

// isAgent says that a file is of what runs beside the database.
func isAgent(path string) bool {
	return isCode(path) && (strings.HasPrefix(path, "internal/") || strings.HasPrefix(path, "cmd/pgha-agent/")) &&
		!regexp.MustCompile(`/(sim|model|pgtest|dcstest|kube)/|_quick\.go$|/kubernetes\.go$`).MatchString(path)
}

// longBounds are the constants of a minute and more that bound a wait: names that end so say what they are. A pace, at which
// something is looked at again, has another name.
func longBounds(t *testing.T) map[string]time.Duration {
	bound := regexp.MustCompile(`(Time|Patience|Timeout)$`)
	found := map[string]time.Duration{}
	for _, file := range files(t, isAgent) {
		_, f := parse(t, file)
		ast.Inspect(f, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.ValueSpec:
				if len(n.Values) == 1 && bound.MatchString(n.Names[0].Name) && duration(n.Values[0]) >= time.Minute {
					found[path.Base(path.Dir(file))+"."+n.Names[0].Name] = duration(n.Values[0])
				}
			case *ast.CallExpr:
				for _, arg := range n.Args {
					if name := called(n); duration(arg) >= time.Minute && slices.Contains([]string{"WithTimeout", "Within", "Insist", "Once", "once", "inspect"}, name) {
						t.Errorf("%s: a bound of %s has no name", file, duration(arg))
					}
				}
			}
			return true
		})
	}
	return found
}

// duration is the value of an expression such as 10 * election.Minute; zero: it is none.
func duration(e ast.Expr) time.Duration {
	units := map[string]time.Duration{"Second": time.Second, "Minute": election.Minute, "Hour": time.Hour}
	switch e := e.(type) {
	case *ast.SelectorExpr:
		return units[e.Sel.Name]
	case *ast.Ident:
		return units[e.Name]
	case *ast.BasicLit:
		n, _ := strconv.Atoi(e.Value)
		return time.Duration(n)
	case *ast.BinaryExpr:
		if e.Op == token.MUL {
			return duration(e.X) * duration(e.Y)
		}
	}
	return 0
}

func called(c *ast.CallExpr) string {
	if sel, ok := c.Fun.(*ast.SelectorExpr); ok {
		return sel.Sel.Name
	}
	return ""
}

// startedPrograms are what the agent starts and waits for, by the names that it gives them in its messages.
func startedPrograms(t *testing.T) map[string]bool {
	found := map[string]bool{}
	note := func(e ast.Expr, otherwise string) {
		if lit, ok := e.(*ast.BasicLit); ok {
			otherwise, _ = strconv.Unquote(lit.Value)
		}
		found[otherwise] = true
	}
	for _, file := range files(t, isAgent) {
		_, f := parse(t, file)
		ast.Inspect(f, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.CompositeLit:
				if sel, ok := n.Type.(*ast.SelectorExpr); ok && fmt.Sprint(sel.X) == "proc" && sel.Sel.Name == "Cmd" {
					for _, e := range n.Elts {
						if kv, ok := e.(*ast.KeyValueExpr); ok && fmt.Sprint(kv.Key) == "Name" {
							note(kv.Value, "--version")
						}
					}
				}
			case *ast.CallExpr:
				switch called(n) {
				case "RunCommand", "awaitScript":
					note(n.Args[1], "callback")
				case "Command", "CommandContext":
					if !slices.Contains(starters(), file) {
						t.Errorf("%s starts a program by itself: proc.Runner.Run ends it with whoever waits for it", file)
					}
				}
			}
			return true
		})
	}
	return found
}

// starters are the files that may start a program themselves: the first two wait for it within a bound, the others start what is to
// outlive the agent.
func starters() []string {
	return []string{"internal/postgres/proc/run.go", "internal/postgres/proc/search.go", "internal/fencer/launch.go", "cmd/pgha-agent/etcd.go"}
}

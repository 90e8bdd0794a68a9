package member

import (
	"context"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	logs "go.uber.org/zap/zaptest/observer"
)

// lockTrace is a sync.Locker that records its calls.
type lockTrace struct{ calls []string }

func (l *lockTrace) Lock()   { l.calls = append(l.calls, "lock") }
func (l *lockTrace) Unlock() { l.calls = append(l.calls, "unlock") }

// The adapters have no implementation here, so each method panics at the call to the environment.
func TestEnvironment_EveryCallReleasesLock(t *testing.T) {
	trace := new(lockTrace)
	mu := &stateLock{mu: trace}
	for _, a := range []any{
		store{mu: mu},
		peers{mu: mu},
		reporter{mu: mu},
		hooks{mu: mu},
		stopHooks{mu: mu},
		restorer{mu: mu},
		upgrader{mu: mu},
		server{mu: mu},
	} {
		for method, fn := range reflect.ValueOf(a).Methods() {
			var args []reflect.Value
			for in := range fn.Type().Ins() {
				args = append(args, reflect.Zero(in))
			}
			trace.calls = nil
			func() {
				defer func() { _ = recover() }()
				fn.Call(args)
				t.Errorf("%T.%s did not call the environment", a, method.Name)
			}()
			if !slices.Equal(trace.calls, []string{"unlock", "lock"}) {
				t.Errorf("%T.%s: got %v, want the lock released during the call", a, method.Name, trace.calls)
			}
		}
	}
}

// inspectSource calls visit for every node of the package's shipped files.
func inspectSource(t *testing.T, visit func(file string, n ast.Node)) {
	t.Helper()
	files, err := filepath.Glob("*.go")
	if err != nil || len(files) == 0 {
		t.Fatalf("found no source files: %v", err)
	}
	for _, name := range slices.DeleteFunc(files, func(f string) bool { return strings.HasSuffix(f, "_test.go") }) {
		f, err := parser.ParseFile(token.NewFileSet(), name, nil, 0)
		if err != nil {
			t.Fatal(err)
		}
		for n := range ast.Preorder(f) {
			visit(name, n)
		}
	}
}

func TestEnvironment_AdaptersAreNotBypassed(t *testing.T) {
	calledWithLock := []string{"RestoreState", "UpgradeState", "ReuseState"}
	inspectSource(t, func(file string, n ast.Node) {
		s, ok := n.(*ast.SelectorExpr)
		if !ok || file == "environment.go" || file == "lock.go" || slices.Contains(calledWithLock, s.Sel.Name) {
			return
		}
		if of := types.ExprString(s.X); strings.HasSuffix(of, ".impl") || strings.HasSuffix(of, ".rt.Runtime") {
			t.Errorf("%s: %s runs with the lock held", file, types.ExprString(s))
		}
	})
}

func TestExportedMethods_TakeLock(t *testing.T) {
	withoutLock := []string{
		"*Member.Tasks", "*Member.SetStopHooks", // they use no state that changes while the member runs
		"*Fencer.State", "*Fencer.Server", "*Fencer.Starting", "*Fencer.View", "*Fencer.Observing", "*Fencer.IsDown",
	}
	inspectSource(t, func(file string, n ast.Node) {
		fn, ok := n.(*ast.FuncDecl)
		if !ok || fn.Recv == nil || !fn.Name.IsExported() {
			return
		}
		receiver := types.ExprString(fn.Recv.List[0].Type)
		want, checked := map[string]string{"*Member": "m.mu.Lock()", "*Fencer": "g.lock.Lock()"}[receiver]
		if !checked || slices.Contains(withoutLock, receiver+"."+fn.Name.Name) {
			return
		}
		if first, ok := fn.Body.List[0].(*ast.ExprStmt); !ok || types.ExprString(first.X) != want {
			t.Errorf("%s: %s does not begin with %s", file, fn.Name, want)
		}
	})
}

// onLog records the log entries of m, and calls write for each.
func onLog(m *Member, write func()) *logs.ObservedLogs {
	core, written := logs.New(zap.InfoLevel)
	m.log.impl = zap.New(core, zap.Hooks(func(zapcore.Entry) error {
		write()
		return nil
	}))
	return written
}

func TestLog_BlockedOutputDoesNotHoldLock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, _, _ := lone(t)
		written := onLog(m, func() {
			if !m.mu.mu.(interface{ TryLock() bool }).TryLock() {
				t.Fatal("the entry is written with the lock held")
			}
			m.mu.mu.Unlock()
		})
		m.StoreFailed(errBroken)
		if written.Len() != 1 {
			t.Errorf("got %d entries, want 1", written.Len())
		}
	})
}

func TestLog_SlowOutputDoesNotProlongWait(t *testing.T) {
	for name, wait := range map[string]func(context.Context, *Member, time.Duration) bool{
		"sleep":  func(ctx context.Context, m *Member, d time.Duration) bool { return m.rt.Sleep(ctx, d) },
		"signal": func(ctx context.Context, m *Member, d time.Duration) bool { return m.prove.Wait(ctx, d) },
	} {
		synctest.Test(t, func(t *testing.T) {
			m, _, _ := lone(t)
			written := onLog(m, func() { time.Sleep(50 * time.Millisecond) })
			began := m.rt.Now()
			m.locked(func() {
				m.log.Info("entry")
				wait(t.Context(), m, time.Second)
			})
			if took := m.rt.Now() - began; took != time.Second || written.Len() != 1 {
				t.Errorf("%s: took %s with %d entries, want 1s with one", name, took, written.Len())
			}
		})
	}
}

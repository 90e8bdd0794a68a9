package ctlcmd

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/pgha/pgha/internal/dcs/memory"
)

var update = flag.Bool("update", false, "update the expected output in the test scripts")

// scriptState holds the state of one test script. Scripts run pghactl in-process, so it can use the in-memory store.
type scriptState struct {
	cluster   *fakeCluster
	exit      int
	stdin     string
	tty       bool
	stdoutTTY bool
	program   string // the path under which the next command is invoked
}

type scriptKey struct{}

func state(ts *testscript.TestScript) *scriptState {
	return ts.Value(scriptKey{}).(*scriptState)
}

func TestScripts(t *testing.T) {
	testscript.Run(t, testscript.Params{
		Dir:           "testdata",
		UpdateScripts: *update,
		Setup: func(env *testscript.Env) error {
			st := &scriptState{cluster: newFakeCluster(t)}
			env.Values[scriptKey{}] = st
			env.Defer(st.cluster.close)
			return nil
		},
		Cmds: map[string]func(*testscript.TestScript, bool, []string){
			"pghactl": cmdPghactl,
			"patronictl": func(ts *testscript.TestScript, neg bool, args []string) {
				state(ts).program = "/usr/bin/patronictl"
				defer func() { state(ts).program = "" }()
				cmdPghactl(ts, neg, args)
			},
			"piped": func(ts *testscript.TestScript, _ bool, args []string) {
				state(ts).stdin = strings.Join(args, "\n") + "\n"
			},
			"terminal": func(ts *testscript.TestScript, _ bool, _ []string) { state(ts).stdoutTTY = true },
			"exits":    cmdExits,
			"healthy":  cmdHealthy,
			"put":      cmdPut,
			"del":      cmdDel,
			"get":      cmdGet,
			"member":   cmdMember,
			"agent":    cmdAgent,
			"requests": cmdRequests,
			"address":  cmdAddress,
			"typed":    cmdTyped,
			"input":    cmdInput,
		},
	})
}

// cmdPghactl runs pghactl. Scripts use "! pghactl" to expect a failure.
func cmdPghactl(ts *testscript.TestScript, neg bool, args []string) {
	st := state(ts)
	var stdout, stderr bytes.Buffer
	e := scriptEnv(ts, st, &stdout, &stderr)
	checkRecorded := watchWrites(e)
	st.exit = run(context.Background(), e, args)
	ts.Check(checkRecorded())
	st.stdin, st.tty, st.stdoutTTY = "", false, false
	fmt.Fprint(ts.Stdout(), st.cluster.hideAddresses(strings.ReplaceAll(stdout.String(), ts.Getenv("WORK"), "$WORK")))
	fmt.Fprint(ts.Stderr(), st.cluster.hideAddresses(strings.ReplaceAll(stderr.String(), ts.Getenv("WORK"), "$WORK")))
	if neg != (st.exit != 0) {
		ts.Fatalf("exit status %d\n[stdout]\n%s[stderr]\n%s", st.exit, stdout.String(), stderr.String())
	}
}

func scriptEnv(ts *testscript.TestScript, st *scriptState, stdout, stderr *bytes.Buffer) *env {
	work := ts.Getenv("WORK")
	e := &env{
		stdin: strings.NewReader(st.stdin), stdout: stdout, stderr: stderr,
		stdinTTY: st.tty, stdoutTTY: st.stdoutTTY, ui: chooseUI(st.program),
		version:   "1.2.3",
		now:       st.cluster.clock.Now,
		configDir: filepath.Join(work, "config"),
		etcDir:    filepath.Join(work, "etc"),
		sleep: func(ctx context.Context, d time.Duration) error {
			st.cluster.clock.Advance(d)
			return ctx.Err()
		},
		openStore: func(_ context.Context, s settings) (store, error) {
			h := st.cluster.server.Store(s.basePath())
			if strings.Contains(strings.Join(s.etcd.Endpoints(), ","), "unreachable") {
				h.SetFaults(memory.Faults{Partition: true})
			}
			return h, nil
		},
		edit: func(_ context.Context, path string) error {
			text, err := os.ReadFile(filepath.Join(work, "edited"))
			if err != nil {
				return errors.New(`the script has no file named "edited"`)
			}
			return os.WriteFile(path, text, 0o600)
		},
	}
	for _, name := range []string{"PGHACTL_CONFIG_FILE", "PATRONICTL_CONFIG_FILE", "DCS_URL", "NO_COLOR", "PGHA_SCOPE", "PATRONI_SCOPE", "PATRONI_ETCD3_HOSTS", "PGHA_RESTAPI_CONNECT_ADDRESS"} {
		if v := ts.Getenv(name); v != "" {
			e.environ = append(e.environ, name+"="+v)
		}
	}
	return e
}

// cmdExits checks the exit status of the last pghactl.
func cmdExits(ts *testscript.TestScript, _ bool, args []string) {
	want, err := strconv.Atoi(args[0])
	ts.Check(err)
	if got := state(ts).exit; got != want {
		ts.Fatalf("exit status %d, want %d", got, want)
	}
}

func cmdHealthy(ts *testscript.TestScript, _ bool, _ []string) { ts.Check(state(ts).cluster.healthy()) }

// cmdPut writes a key: put KEY VALUE.
func cmdPut(ts *testscript.TestScript, _ bool, args []string) {
	ts.Check(state(ts).cluster.put(args[0], args[1]))
}

func cmdDel(ts *testscript.TestScript, _ bool, args []string) {
	ts.Check(state(ts).cluster.del(args[0]))
}

func cmdGet(ts *testscript.TestScript, _ bool, args []string) {
	fmt.Fprintln(ts.Stdout(), state(ts).cluster.get(args[0]))
}

// cmdMember changes the fields of a member, creating it if necessary: member NAME JSON.
func cmdMember(ts *testscript.TestScript, _ bool, args []string) {
	st := state(ts)
	if st.cluster.agent(args[0]) == nil {
		ts.Check(st.cluster.addMember(args[0], "10.0.0.9:5432", false))
	}
	var fields map[string]any
	ts.Check(json.Unmarshal([]byte(args[1]), &fields))
	ts.Check(st.cluster.changeMember(args[0], fields))
}

// cmdAgent stops an agent or sets one of its responses: agent NAME stop, or agent NAME METHOD PATH CODE TEXT [OUTCOME].
func cmdAgent(ts *testscript.TestScript, _ bool, args []string) {
	a := state(ts).cluster.agent(args[0])
	if a == nil {
		ts.Fatalf("no agent %s", args[0])
	}
	if args[1] == "stop" {
		a.server.Close()
		return
	}
	code, err := strconv.Atoi(args[3])
	ts.Check(err)
	a.mu.Lock()
	defer a.mu.Unlock()
	a.responses[args[1]+" "+args[2]] = fakeResponse{code, args[4]}
	a.outcomes[args[1]+" "+args[2]] = strings.Join(args[5:], "")
}

func cmdRequests(ts *testscript.TestScript, _ bool, _ []string) {
	fmt.Fprint(ts.Stdout(), state(ts).cluster.requests())
}

// cmdAddress stores an agent's host:port in a variable: address NAME VARIABLE.
func cmdAddress(ts *testscript.TestScript, _ bool, args []string) {
	ts.Setenv(args[1], strings.TrimPrefix(state(ts).cluster.agent(args[0]).server.URL, "http://"))
}

// cmdTyped runs the next command as if on a terminal, with the arguments as input lines.
func cmdTyped(ts *testscript.TestScript, _ bool, args []string) {
	st := state(ts)
	st.tty = true
	st.stdin = strings.Join(args, "\n") + "\n"
}

// cmdInput supplies a file as the standard input of the next command.
func cmdInput(ts *testscript.TestScript, _ bool, args []string) {
	state(ts).stdin = ts.ReadFile(args[0])
}

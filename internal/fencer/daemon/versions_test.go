package daemon

import (
	"bufio"
	"encoding/json"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/fencer/netfence"
)

// An upgraded agent connects to the running fencer, and a fencer starts its successor, which reads its state file.
// testdata/versions records the messages, the command line and the state file of each version. A released file is never
// changed. To change a format, add a new file; the code must keep parsing all of them.
const currentVersionFile = "testdata/versions/2.txt"

func versionRequests() []fencer.Request {
	endpoint := netfence.NewEndpoint([]string{"10.0.0.1"}, 5432)
	until := 100 * time.Second
	requests := []fencer.Request{
		{Op: fencer.OpHello, Hello: &fencer.Hello{Name: "a", Incarnation: "i", Started: 5, NetFence: endpoint, DataDir: "/data"}},
		{Op: fencer.OpState},
		{Op: fencer.OpArm, Token: &fencer.Token{Arm: 4, Lease: 9, LeaderRevision: 7, Until: until}},
		{Op: fencer.OpRenew, Arm: 4, LeaderRevision: 7, Until: until},
		{Op: fencer.OpDisarm, Arm: 4},
		{Op: fencer.OpStart, Start: &fencer.StartSpec{
			Bin: "/bin/postgres", Args: []string{"postgres"}, Env: []string{"A=b"},
			LogFile: "/log", Primary: true, Recover: true, Arm: 4, NetFence: endpoint,
		}},
		{Op: fencer.OpPromote, Arm: 4},
		{Op: fencer.OpStop, Mode: fencer.Fast},
		{Op: fencer.OpSignal, Signal: 1},
		{Op: fencer.OpKill},
		{Op: fencer.OpPromise, Until: until},
		{Op: fencer.OpPolicy, Policy: fencer.PolicyObserve},
		{Op: fencer.OpShutdown},
		{Op: fencer.OpShutdown, Successor: true},
		{Op: fencer.OpAdopt},
		{Op: fencer.OpEndHold},
		{Op: fencer.OpArm, Token: &fencer.Token{
			Arm: 5, Lease: 9, LeaderRevision: 7, Until: until, ServeFrom: 6,
			Watchdog: fencer.Watchdog{Device: "/dev/watchdog", Timeout: time.Second, After: 8, Testing: true},
		}},
	}
	for i := range requests {
		requests[i].ID = uint64(i + 1)
	}
	return requests
}

func versionResponses() []fencer.Response {
	exit := fencer.ExitStatus{Known: true, Code: 1, Signal: 9}
	return []fencer.Response{
		{ID: 1, State: &fencer.State{
			Armed: true, Token: fencer.Token{Arm: 4, Lease: 9, LeaderRevision: 7, Until: 100 * time.Second}, LastArm: 4,
			Postmaster: 11,
			Adopted:    true, Primary: true, Promoted: true, Busy: true, Starting: true, Lingering: []int{12}, Priority: "fifo",
			KillMethod: "cgroup", NetFence: fencer.NetFenceUp, FencedAt: 1, PromiseUntil: 2, StateLost: true, LostAt: 3,
			Policy:  fencer.PolicyObserve,
			Version: "0.1.0", Program: "1:2", PID: 13, BackupPID: 14, LastExitPid: 15, LastExit: exit,
			Problems: []string{"p"}, Watchdog: true,
		}},
		{ID: 6, Pid: 11},
		{ID: 2, Code: "epoch", Error: "context: arm number is not the current one"},
		{Event: &fencer.Event{Kind: fencer.EventExited, Pid: 11, Status: exit, At: 5}},
		{Event: &fencer.Event{Kind: fencer.EventDown, Pid: 11, At: 5, Reason: "the postmaster exited", Lingering: []int{12}}},
		{Event: &fencer.Event{Kind: fencer.EventFenced, At: 5, Arm: 4, Reason: "r"}},
		{Event: &fencer.Event{Kind: fencer.EventExpired, At: 5, Arm: 4, Reason: "r"}},
		{Event: &fencer.Event{Kind: fencer.EventKilled, Pid: 11, At: 5, Reason: "r"}},
		{Event: &fencer.Event{Kind: fencer.EventObserved, Pid: 11, At: 5, Reason: "r"}},
		{Event: &fencer.Event{Kind: fencer.EventHealth, Pid: 14, At: 5, NetFence: fencer.NetFenceFailed, Problems: []string{"p"}}},
		{Event: &fencer.Event{Kind: fencer.EventClosed, At: 5, Reason: fencer.ErrSuperseded.Error()}},
	}
}

func versionState() savedState {
	return savedState{
		Version: stateVersion, BootID: "boot", DirID: "1:3", Armed: true,
		Token:    fencer.Token{Arm: 4, Lease: 9, LeaderRevision: 7, Until: 100 * time.Second},
		UntilRaw: 99 * time.Second, LastArm: 4, EndedArm: 3, FencedAt: 1, PromiseUntil: 2, LostAt: 3,
		Policy: fencer.PolicyObserve,
		Server: &savedServer{
			Pid: 11, Start: 12, Primary: true, Promoted: true, Cgroup: "/c", Control: "d", ExeDev: 1,
			ExeIno: 2,
		},
		NetFence: netfence.NewEndpoint([]string{"10.0.0.1"}, 5432),
	}
}

func versionOptions() ServerOptions {
	return ServerOptions{
		Dir: "/run", DataDir: "/data", UnarmedGrace: time.Second, AdoptGrace: 10 * time.Second,
		IdleExit: time.Minute, ScanOnly: true, OOMScore: "0",
	}
}

func versionLines(t *testing.T) string {
	t.Helper()
	var b strings.Builder
	add := func(kind string, v any) {
		line, err := fencer.EncodeLine(v)
		must(t, err)
		b.WriteString(kind + " " + string(line))
	}
	for _, r := range versionRequests() {
		add("request", r)
	}
	for _, r := range versionResponses() {
		add("response", r)
	}
	add("state", versionState())
	add("command", versionOptions().commandLine())
	return b.String()
}

func TestVersions_CurrentFormatIsUnchanged(t *testing.T) {
	want, err := os.ReadFile(currentVersionFile)
	if err != nil {
		t.Error(err)
	}
	if got := versionLines(t); got != string(want) {
		t.Errorf("a versioned format changed. Keep %s, add a new file, and check that the previous version can "+
			"parse it:\n%s",
			currentVersionFile, got)
	}
}

func TestVersions_AllFormatsAreParsed(t *testing.T) {
	files, err := filepath.Glob("testdata/versions/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatal("no files", err)
	}
	for _, name := range files {
		file, err := os.Open(name)
		must(t, err)
		requests, responses := versionRequests(), versionResponses()
		lines := bufio.NewScanner(file)
		for lines.Scan() {
			kind, text, _ := strings.Cut(lines.Text(), " ")
			newer := strings.ReplaceAll(strings.ReplaceAll(text, "{", `{"of_a_newer_version":[1],`), ",}", "}")
			for _, text := range []string{text, newer} {
				var got, want any
				var err error
				switch kind {
				case "request":
					want = requests[0]
					got, err = fencer.DecodeRequest([]byte(text))
				case "response":
					var r fencer.Response
					err = json.Unmarshal([]byte(text), &r)
					got, want = r, responses[0]
				case "state":
					want = versionState()
					got, err = decodeState([]byte(text))
				case "command":
					var args []string
					must(t, json.Unmarshal([]byte(text), &args))
					var c command
					c, err = parseCommand(args)
					got, want = c.opts, versionOptions()
				}
				if err != nil || !reflect.DeepEqual(got, want) {
					t.Errorf("%s: %s\ngot  %+v, error %v\nwant %+v", name, text, got, err, want)
				}
			}
			switch kind {
			case "request":
				requests = requests[1:]
			case "response":
				responses = responses[1:]
			}
		}
		must(t, lines.Err())
		must(t, file.Close())
		if len(requests)+len(responses) > 0 {
			t.Errorf("%s ends early: %d requests and %d answers are missing", name, len(requests), len(responses))
		}
	}
}

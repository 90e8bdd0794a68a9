package postgres

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// checkSavedWAL saves the diverged WAL and reads it back with the returned commands.
func (n *node) checkSavedWAL(d Divergence, commits int) {
	n.t.Helper()
	if path, _, err := n.WAL.SaveDivergedWAL(d, 1<<60); !errors.Is(err, ErrNoSpace) {
		n.t.Fatalf("saved at %q despite insufficient space: %v", path, err)
	}
	if err := os.MkdirAll(filepath.Join(n.opt.StateDir, "preserved", "copying-wal", "x"), 0o700); err != nil {
		n.t.Fatal(err) // leftovers of an earlier attempt must not interfere
	}
	path, commands, err := n.WAL.SaveDivergedWAL(d, 0)
	if err != nil {
		n.t.Fatal(err)
	}
	if again, _, err := n.WAL.SaveDivergedWAL(d, 0); again != path || err != nil {
		n.t.Errorf("saved twice: %s and %s, %v", path, again, err)
	}
	preserved, err := n.Data.ListPreserved()
	if err != nil || len(preserved) != 1 || preserved[0].Path != path ||
		preserved[0].Redundant != (d.LostTransactions == 0 && !d.LostAtLeast) ||
		!strings.HasPrefix(preserved[0].Reason, datadir.ReasonDivergedWAL) {
		n.t.Errorf("%+v, %v", preserved, err)
	}
	readme, err := os.ReadFile(filepath.Join(path, readmeFile))
	if err != nil {
		n.t.Error(err)
	}
	got := 0
	for _, command := range commands {
		if !strings.Contains(string(readme), command) {
			n.t.Errorf("the README does not contain %q", command)
		}
		// pg_waldump exits with an error at the end of the WAL.
		out, _ := exec.Command("/bin/sh", "-c", "PATH=/nonexistent; "+command).Output()
		got += strings.Count(string(out), "desc: COMMIT")
	}
	if got != commits {
		n.t.Errorf("the saved WAL has %d commits, want %d: %q", got, commits, commands)
	}
}

func TestIsDivergedSegment_SelectsRangeAfterFork(t *testing.T) {
	const mb = 1 << 20
	after := []wal.Span{{Timeline: 2, Begin: 10 * mb}, {Timeline: 5, Begin: 18 * mb}}
	d := Divergence{ForkTimeline: 2, ForkLSN: 16*mb + 5, LocalTimeline: 5, LocalLSN: 20 * mb}
	for name, want := range map[string]bool{
		"000000020000000000000010": true,
		"00000002000000000000000F": false, // before the fork
		"000000050000000000000013": true,
		"000000050000000000000014": false, // recycled, past the end of the WAL
		"000000030000000000000011": false, // not a local timeline
		"000000010000000000000011": false,
		"000000020000000100000010": false,
		"00000002.history":         false,
		"00000002000000000000001Z": false,
	} {
		if got := isDivergedSegment(name, after, d, mb); got != want {
			t.Errorf("%s: %t", name, got)
		}
	}
	if isDivergedSegment("000000020000000000000000", after, Divergence{}, mb) {
		t.Error("got true although the end of the WAL is unknown")
	}
	got := strings.Join(waldumpCommands("pg_waldump", "/w", after, d), "; ")
	if want := "pg_waldump --path='/w' --timeline=2 --start=0/1000005; pg_waldump --path='/w' --timeline=5 --start=0/1200000"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	d.ForkLSN = pgstate.LSN(18 * mb)
	if got := waldumpCommands("pg_waldump", "/w", after, d); len(got) != 1 || !strings.Contains(got[0], "--timeline=5") {
		t.Errorf("%q", got)
	}
}

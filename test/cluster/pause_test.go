package cluster

import (
	"path/filepath"
	"testing"
	"time"
)

func TestPause_StopsProcessesAndDropsPackets(t *testing.T) {
	c := New(t, Options{PatroniConfig: true, Idle: true, Network: Namespaces})
	a, b := c.Members[0], c.Members[1]
	must(t, a.Install("/bin/sh"))
	program, err := start(spec{
		path: a.installed(), args: []string{"-c", "sleep 600 & wait"}, dir: a.dir, log: filepath.Join(a.dir, "log"),
	})
	must(t, err)
	must(t, a.Pause(t.Context()))
	if !program.proc.Stopped() || reaches(t, b, a.PG(), false) {
		t.Error("the paused host runs or responds")
	}
	must(t, a.Resume(t.Context()))
	if program.proc.Stopped() || !reaches(t, b, a.PG(), true) {
		t.Error("the host has not resumed")
	}
	const d = 300 * time.Millisecond
	paused, err := a.PauseFor(t.Context(), d)
	must(t, err)
	cut, err := c.CutFor(t.Context(), d, a, b)
	must(t, err)
	if min(paused, cut) < d || program.proc.Stopped() || !reaches(t, b, a.PG(), true) {
		t.Errorf("a pause of %s and a cut of %s were too short or have not ended", paused, cut)
	}
}

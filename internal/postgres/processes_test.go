package postgres

import (
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/postgres/proc"
)

// pg_rewind prints nothing during crash recovery, and initdb while it syncs.
func TestIdleTimeout_SparesSilentProgramThatWrites(t *testing.T) {
	t.Parallel()
	const script = `i=0; while [ $i -lt 20 ]; do echo x >>"$0"; sleep 0.2; i=$((i + 1)); done`
	_, err := proc.Runner{Log: zap.NewNop()}.Run(t.Context(), proc.Cmd{
		Name: "silent", Path: "/bin/sh", Args: []string{"-c", script, t.TempDir() + "/out"}, IdleTimeout: 3 * time.Second,
	})
	if err != nil {
		t.Error(err)
	}
}

func TestTransferWatch_StallsOnlyDuringTransfer(t *testing.T) {
	t.Parallel()
	var w transferWatch
	for _, step := range []struct {
		line    string
		stalled bool
	}{
		{"waiting for checkpoint", false},
		{"0/5678 kB (0%), 0/2 tablespaces", false},
		{"1234/5678 kB (21%), 1/2 tablespaces", true},
		{"WARNING: skipping special file", true},
		{"5600/5678 kB (98%), 2/2 tablespaces", false},
	} {
		w.read(step.line)
		if first := w.progress(); (w.progress() == first) != step.stalled {
			t.Errorf("without output after %q: stalled is %t", step.line, !step.stalled)
		}
	}
}

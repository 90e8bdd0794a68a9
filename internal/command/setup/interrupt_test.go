package setup

import (
	"bufio"
	"io"
	"os"
	"os/exec"
	"strings"
	"testing"
)

func TestProcessConsole_InterruptPrintsHowToContinue(t *testing.T) {
	const child = "SETUP_TEST_PROMPT"
	if os.Getenv(child) != "" {
		ProcessConsole(os.Stdout, os.Stderr).agrees()
		return
	}
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$", "-test.timeout=1m")
	cmd.Env = append(os.Environ(), child+"=1")
	_, _ = cmd.StdinPipe() // it stays open, so the prompt waits
	stderr, _ := cmd.StderrPipe()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	output := bufio.NewReader(stderr)
	if _, err := output.ReadString('?'); err != nil {
		t.Fatal(err)
	}
	if err := cmd.Process.Signal(os.Interrupt); err != nil {
		t.Fatal(err)
	}
	rest, _ := io.ReadAll(output)
	if err := cmd.Wait(); cmd.ProcessState.ExitCode() != 130 || !strings.Contains(string(rest), "repeat the same command") {
		t.Errorf("got %v and %q", err, rest)
	}
}

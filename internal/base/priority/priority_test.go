package priority

import (
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
)

// The test begins with a high score, which needs no capability to lower. TestRoot_DropsPrivileges covers the CPU.
func TestRun_ChildrenHaveOriginalOOMScore(t *testing.T) {
	const path = "/proc/self/oom_score_adj"
	if err := os.WriteFile(path, []byte("1000"), 0); err != nil {
		t.Fatal(err)
	}
	if err := oom.protect(999); err != nil {
		t.Fatal(err)
	}
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			var out strings.Builder
			cmd := exec.Command("cat", path)
			cmd.Stdout = &out
			if err := Run(cmd); err != nil || out.String() != "1000\n" {
				t.Errorf("the child has the score %q, %v", &out, err)
			}
		})
	}
	wg.Wait()
	if Run(exec.Command("/nonexistent")) == nil {
		t.Error("a missing program was started")
	}
	if got, err := os.ReadFile(path); string(got) != "999\n" {
		t.Errorf("the parent has the score %q, %v", got, err)
	}
}

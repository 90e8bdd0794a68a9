package pgtest

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
)

// With os.WriteFile instead of WriteProgram, some of these starts fail in every run.
func TestWriteProgram_SafeWithConcurrentForks(t *testing.T) {
	script := []byte("#!/bin/sh\nexit\n" + strings.Repeat("#", 1<<20))
	dir := t.TempDir()
	var tests sync.WaitGroup
	for n := range 8 {
		tests.Go(func() {
			path := filepath.Join(dir, fmt.Sprint(n))
			for range 25 {
				if err := WriteProgram(path, script); err != nil {
					t.Error(err)
				}
				if err := exec.CommandContext(t.Context(), path).Run(); err != nil {
					t.Error(err)
				}
			}
		})
	}
	tests.Wait()
}

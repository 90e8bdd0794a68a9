package server

import (
	"os"
	"path/filepath"
	"testing"
)

func TestRotate(t *testing.T) {
	path := filepath.Join(t.TempDir(), "postgres.log")
	if err := rotate(path, 8); err != nil {
		t.Fatalf("without a log: %v", err)
	}
	server, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	for _, step := range []struct{ write, log, old string }{
		{"12345678", "12345678", ""},
		{"9", "", "23456789"},
		{"abc", "abc", "23456789"},
	} {
		if _, err := server.WriteString(step.write); err != nil {
			t.Fatal(err)
		}
		if err := rotate(path, 8); err != nil {
			t.Fatal(err)
		}
		log, err := os.ReadFile(path)
		if err != nil || string(log) != step.log {
			t.Errorf("after %q: got %q, %v, want %q", step.write, log, err, step.log)
		}
		if old, _ := os.ReadFile(path + ".1"); string(old) != step.old {
			t.Errorf("after %q: kept %q, want %q", step.write, old, step.old)
		}
	}
}

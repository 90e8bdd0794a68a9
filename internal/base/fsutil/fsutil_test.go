package fsutil

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestReadSmall_MatchesReadFile(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "f")
	put := func(b []byte) {
		if err := os.WriteFile(path, b, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for _, size := range []int{0, 1, 2047, 2048, 2049, 4096, 100_000} {
		want := []byte(strings.Repeat("abcdefg", size/7+1)[:size])
		put(want)
		for _, limit := range []int{1, 512, 2048, 5000, SmallFileMax} {
			got, err := ReadSmall(path, limit)
			if err != nil || !bytes.Equal(got, want[:min(size, limit)]) {
				t.Errorf("%d bytes, at most %d: got %d bytes, %v", size, limit, len(got), err)
			}
		}
	}
	put(make([]byte, SmallFileMax+10_000))
	if _, err := ReadSmall(path, 1<<30); err == nil {
		t.Error("reading an oversized file succeeded")
	}
	if _, err := ReadSmall(filepath.Join(dir, "none"), 10); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("unexpected %v", err)
	}
	if _, err := ReadSmall(dir, 10); err == nil {
		t.Error("reading a directory succeeded")
	}
}

func TestInside_ComparesPathElements(t *testing.T) {
	for dir, ok := range map[string]bool{"/d/data/x": false, "/d/data": false, "/d/data.pgha": true, "/d/..data": true} {
		if got := !Inside(dir, "/d/data"); got != ok {
			t.Errorf("%s: %v", dir, got)
		}
	}
}

func TestReplace_KeepsOldFileOnFailure(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "file")
	failure := errors.New("no space")
	fail := func(*os.File) error { return failure }
	for _, step := range []struct {
		content string
		finish  func(*os.File) error
		err     error
		want    string
	}{
		{"one", nil, nil, "one"},
		{"two", (*os.File).Sync, nil, "two"},
		{"three", fail, failure, "two"},
		{"two", fail, nil, "two"}, // nothing is written
	} {
		err := ReplaceIfChanged(path, []byte(step.content), step.finish)
		got, _ := os.ReadFile(path)
		entries, _ := os.ReadDir(dir)
		if !errors.Is(err, step.err) || string(got) != step.want || len(entries) != 1 {
			t.Errorf("writing %q: got %q, %v and %d files; want %q, %v and one file",
				step.content, got, err, len(entries), step.want, step.err)
		}
	}
}

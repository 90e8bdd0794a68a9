package main

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
)

func TestDashboards_AreUpToDate(t *testing.T) {
	files, err := generate()
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range files {
		if got, err := os.ReadFile(filepath.Join(directory, name)); !bytes.Equal(got, want) {
			t.Errorf("%s is out of date: run make gen (%v)", name, err)
		}
	}
	if entries, err := os.ReadDir(directory); len(entries) != len(files) {
		t.Errorf("%s has %d files, but there are %d dashboards (%v)", directory, len(entries), len(files), err)
	}
}

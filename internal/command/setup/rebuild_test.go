package setup

import (
	"io"
	"os"
	"testing"

	"github.com/pgha/pgha/internal/feature/generated"
)

func TestRepair_RestoresHostFileFromCopy(t *testing.T) {
	first := newHost(t, func(*Options) {})
	writeFiles(t, first)
	path, copied := first.path(generated.HostFile), first.path(generated.HostFileCopy)
	want := readTestFile(path)
	for name, damage := range map[string]func() error{
		"truncated": func() error { return os.Truncate(path, 100) },
		"missing":   func() error { return os.Remove(path) },
		"no copy":   func() error { return os.Remove(copied) },
	} {
		if err := damage(); err != nil {
			t.Fatal(err)
		}
		p, err := again(t, first, Options{})
		if err == nil {
			_, err = p.repair(t.Context(), Console{Out: io.Discard, Err: io.Discard})
		}
		if err != nil || readTestFile(path) != want || readTestFile(copied) != want {
			t.Errorf("%s: the files were not restored: %v", name, err)
		}
	}
}

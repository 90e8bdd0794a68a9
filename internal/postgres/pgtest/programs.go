package pgtest

import (
	_ "embed"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"go.uber.org/goleak"
)

//go:embed initdb.sh
var cachingInitdb []byte

// cachedBinDir is the directory of the programs prepared by Main.
var cachedBinDir string

// Main runs the tests of a package with the programs from Programs, checks for leaked goroutines, and exits.
func Main(m *testing.M) {
	PackageNeedsSystem()
	dir, remove, err := Programs()
	if err != nil {
		fmt.Fprintln(os.Stderr, "could not prepare PostgreSQL for tests:", err)
		os.Exit(1)
	}
	cachedBinDir = dir
	goleak.VerifyTestMain(m, goleak.Cleanup(func(code int) {
		remove()
		os.Exit(code)
	}))
}

// Programs creates a directory with links to the installed programs and a caching wrapper for initdb. The wrapper
// copies the result of an earlier run with the same arguments, which is ten times faster. Clusters created with the
// same arguments therefore share a system identifier. remove deletes the directory.
func Programs() (dir string, remove func(), err error) {
	bin, err := installed()
	if err != nil {
		return "", nil, err
	}
	dir, err = os.MkdirTemp(root(), "pgha-programs-*")
	if err != nil {
		return "", nil, err
	}
	remove = func() { _ = os.RemoveAll(dir) } // best effort
	if err := fill(dir, bin); err != nil {
		remove()
		return "", nil, fmt.Errorf("could not link the programs in %s: %w", bin, err)
	}
	return dir, remove, nil
}

// WriteProgram writes an executable file while blocking forks. With os.WriteFile, running the file can fail with "text
// file busy", because a child forked by a parallel test keeps the file open for writing until it calls exec.
func WriteProgram(path string, content []byte) error {
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	return os.WriteFile(path, content, 0o755)
}

func fill(dir, bin string) error {
	programs, err := os.ReadDir(bin)
	if err != nil {
		return err
	}
	for _, p := range programs {
		link := filepath.Join(dir, p.Name())
		if p.Name() == "initdb" {
			link = filepath.Join(dir, "initdb.real")
		}
		if err := os.Symlink(filepath.Join(bin, p.Name()), link); err != nil {
			return err
		}
	}
	cache := filepath.Join(dir, "made")
	err = errors.Join(
		WriteProgram(filepath.Join(dir, "initdb"), cachingInitdb),
		os.Chmod(dir, 0o755),
		os.Mkdir(cache, 0o700),
	)
	cred, errUser := credential()
	if err := errors.Join(err, errUser); err != nil || cred == nil {
		return err
	}
	return os.Chown(cache, int(cred.Uid), int(cred.Gid))
}

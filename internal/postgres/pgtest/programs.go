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
var initdbThatRemembers []byte

// quick are the programs of Main.
var quick string

// Main runs the tests of a package with the programs that Programs makes, looks for leaked goroutines, and exits.
func Main(m *testing.M) {
	dir, remove, err := Programs()
	if err != nil {
		fmt.Fprintln(os.Stderr, "tests with PostgreSQL:", err)
		os.Exit(1)
	}
	quick = dir
	goleak.VerifyTestMain(m, goleak.Cleanup(func(code int) {
		remove()
		os.Exit(code)
	}))
}

// Programs makes a directory with links to all installed programs, but for initdb: there it is one that copies what it
// made before by the same arguments, which takes a tenth of the time. All databases made by the same arguments then
// have the same system identifier. Remove takes the directory away.
func Programs() (dir string, remove func(), err error) {
	bin, err := installed()
	if err != nil {
		return "", nil, err
	}
	dir, err = os.MkdirTemp(root(), "pgha-programs-*")
	if err != nil {
		return "", nil, err
	}
	remove = func() { _ = os.RemoveAll(dir) } // a leftover in the temporary directory harms nobody
	if err := fill(dir, bin); err != nil {
		remove()
		return "", nil, fmt.Errorf("programs of %s for tests: %w", bin, err)
	}
	return dir, remove, nil
}

// WriteProgram writes a file that is going to be run. By os.WriteFile it may fail to start with "text file busy": a child that another
// test forks meanwhile has the file open for writing until its own exec. So nobody forks while it is open.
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
	made := filepath.Join(dir, "made")
	err = errors.Join(
		WriteProgram(filepath.Join(dir, "initdb"), initdbThatRemembers),
		os.Chmod(dir, 0o755),
		os.Mkdir(made, 0o700),
	)
	cred, errUser := credential()
	if err := errors.Join(err, errUser); err != nil || cred == nil {
		return err
	}
	return os.Chown(made, int(cred.Uid), int(cred.Gid))
}

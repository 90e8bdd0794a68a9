package fencer

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/fencer/internal/sys"
)

// ProgramName is the file name of the fencer's executable.
const ProgramName = "pgha-fencer"

// Program is the fencer's executable. It is held open, so that an agent starts the fencer of its own build even after a
// package upgrade has replaced the file.
type Program struct {
	file *os.File
	id   string // as in State.Program
}

// OpenProgram opens the fencer's executable in the directory of the running one.
func OpenProgram() (*Program, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("could not find %s: %w", ProgramName, err)
	}
	return OpenProgramAt(filepath.Join(filepath.Dir(self), ProgramName))
}

// OpenProgramAt is like OpenProgram for the executable at path.
func OpenProgramAt(path string) (*Program, error) {
	if err := unix.Access(path, unix.X_OK); err != nil {
		return nil, fmt.Errorf("could not use %s: %w: install %s in the same directory as pgha-agent",
			path, err, ProgramName)
	}
	file, err := os.OpenFile(path, unix.O_PATH, 0)
	if err != nil {
		return nil, fmt.Errorf("could not open the fencer's program: %w", err)
	}
	return &Program{file: file, id: sys.FileID(sys.DescriptorPath(int(file.Fd())))}, nil
}

// Outdated reports whether a fencer with the given state runs another executable than the one that o would start.
func (o Options) Outdated(s State) bool {
	if o.Program == nil {
		return s.Program != sys.FileID(sys.SelfExe)
	}
	return s.Program != o.Program.id
}

// Exec replaces this process with a fencer that has the given arguments and the capabilities of this process. It
// returns only after a failure.
func (p *Program) Exec(args []string) error {
	runtime.LockOSThread() // capabilities belong to a thread
	defer runtime.UnlockOSThread()
	err := sys.InheritOnThread()
	if err == nil {
		path := p.file.Name()
		err = syscall.Exec(path, append([]string{path}, args...), os.Environ())
	}
	return fmt.Errorf("could not run %s: %w", p.file.Name(), err)
}

// ExecInit is like Exec for PID 1 of a container. The fencer then keeps the agent command running, and passes files to
// each agent process as descriptors 3 and up.
func (p *Program) ExecInit(opts Options, files []*os.File, agent []string) error {
	args := CommandLine(opts)
	for _, f := range files {
		fd, err := unix.Dup(int(f.Fd())) // unlike the original, the duplicate stays open
		if err != nil {
			return fmt.Errorf("could not pass %s to the fencer: %w", f.Name(), err)
		}
		args = append(args, "--agent-fd", strconv.Itoa(fd))
	}
	return p.Exec(append(append(args, "--init", "--"), agent...))
}

// Package containercmd implements the subcommands of pgha-agent that only the container image runs. Package container
// has the rules for the environment. This package checks and prepares the container's files, and executes the program.
package containercmd

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"syscall"
	"time"

	"github.com/moby/sys/mountinfo"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/container"
)

// The names of the subcommands.
const (
	// EntrypointCommand is the image's entrypoint. Its arguments are the container's command.
	EntrypointCommand = "container"
	// ExecCommand runs the program in its arguments with the member's environment.
	ExecCommand = "container-exec"
	// CheckCommand is the chart's hook. Its argument is a file with a container.Release.
	CheckCommand = "check-release"
)

// image is the running container. Tests replace its parts.
type image struct {
	host container.Host
	env  container.Environment
	uid  int
	log  io.Writer
	// defaultConfig is the file that applies without an argument, and shippedConfig the image's copy of it.
	defaultConfig, shippedConfig string
	// patroniConfigs are the paths at which Patroni's images expect their file.
	patroniConfigs []string
	// runDir holds PostgreSQL's sockets, and programsDir a directory for each of its versions.
	runDir, programsDir string
}

func thisImage() *image {
	name, _ := os.Hostname() // the agent reports a missing name
	return &image{
		host:           container.Host{Name: name, ReadFile: os.ReadFile, Exists: exists, IsMountPoint: isMountPoint},
		env:            container.ParseEnvironment(os.Environ()),
		uid:            os.Geteuid(),
		log:            os.Stderr,
		defaultConfig:  "/etc/pgha/pgha.yml",
		shippedConfig:  "/usr/lib/pgha/pgha.yml",
		patroniConfigs: []string{"/etc/patroni.yml", "/etc/patroni/patroni.yml", "/patroni.yml"},
		runDir:         "/run/postgresql",
		programsDir:    "/usr/lib/postgresql",
	}
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

func isMountPoint(path string) bool {
	mounted, _ := mountinfo.Mounted(path) // it fails for a path that does not exist
	return mounted
}

// command is a program that replaces this process, so that the agent becomes PID 1.
type command struct {
	args []string
	env  container.Environment
}

// exec returns only if it fails.
func (c command) exec() error {
	path, err := exec.LookPath(c.args[0])
	if err != nil {
		return err
	}
	return fmt.Errorf("could not execute %s: %w", path, syscall.Exec(path, c.args, c.env.List()))
}

// Entrypoint implements EntrypointCommand. It returns an exit status only if it fails.
func Entrypoint(args []string) int {
	im := thisImage()
	next, err := im.start(args)
	if err == nil {
		err = next.exec()
	}
	im.logf("ERROR", "%s", errhint.Text(err))
	return 1
}

// logf writes a line in the agent's default format, so that one parser reads the whole log.
func (im *image) logf(level, format string, args ...any) {
	now := time.Now().Format("2006-01-02 15:04:05,000")
	fmt.Fprintf(im.log, "%s %s: entrypoint: %s\n", now, level, fmt.Sprintf(format, args...))
}

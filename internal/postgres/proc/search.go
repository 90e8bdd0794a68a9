package proc

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/pgha/pgha/internal/base/priority"
	"github.com/pgha/pgha/internal/postgres/datadir"
)

// Search locates PostgreSQL's programs when postgresql.bin_dir is not set.
type Search struct {
	DataDir string // its PG_VERSION determines the required version
	Server  string // name of the server binary, usually postgres
	Path    string // as in $PATH
	// Globs are the directory patterns to search after Path. The default covers Debian and Red Hat packages.
	Globs []string
}

// Find returns the directory of the programs and their major version. It searches Path first. It then searches Globs,
// and accepts the version that matches the data directory or the only version installed.
func (p Search) Find(ctx context.Context) (dir string, major int, err error) {
	need, _ := datadir.MajorVersion(p.DataDir)  // zero if the data directory is missing or unreadable
	var other []string                          // directories with a different version
	var broken error                            // first binary that failed to run
	versionIn := func(dir string) (major int) { // zero if there is no working binary
		path := filepath.Join(dir, p.Server)
		if filepath.IsAbs(dir) && executable(path) {
			var err error
			major, err = MajorVersion(ctx, path)
			broken = cmp.Or(broken, err)
		}
		return major
	}
	for _, dir := range filepath.SplitList(p.Path) {
		switch major := versionIn(dir); major {
		case 0:
		case cmp.Or(need, major):
			return dir, major, nil
		default:
			other = append(other, dir)
		}
	}
	if len(p.Globs) == 0 {
		p.Globs = []string{
			"/usr/lib/postgresql/*/bin", "/usr/pgsql-*/bin", "/usr/lib/postgresql*/bin", "/usr/local/pgsql/bin",
		}
	}
	found := map[int]string{}
	for _, pattern := range p.Globs {
		dirs, _ := filepath.Glob(pattern) // the patterns are valid
		for _, dir := range dirs {
			if major := versionIn(dir); major != 0 && found[major] == "" {
				found[major] = dir
				other = append(other, dir)
			}
		}
	}
	switch {
	case need != 0 && found[need] != "":
		return found[need], need, nil
	case broken != nil && (need != 0 || len(found) == 0):
		return "", 0, fmt.Errorf("could not run PostgreSQL: %w: repair the installation or set postgresql.bin_dir",
			broken)
	case need != 0 && len(other) > 0:
		return "", 0, fmt.Errorf("data directory %s requires PostgreSQL %d, but only other versions are installed "+
			"(%s): install that version or set postgresql.bin_dir",
			p.DataDir, need, strings.Join(other, ", "))
	case len(found) == 1:
		for major, dir := range found {
			return dir, major, nil
		}
	case len(found) > 1:
		slices.Sort(other)
		return "", 0, fmt.Errorf(
			"several versions of PostgreSQL are installed (%s): set postgresql.bin_dir to choose one",
			strings.Join(other, ", "),
		)
	}
	return "", 0, fmt.Errorf(
		"could not find %s in PATH (%s) or in %s: install the PostgreSQL server or set postgresql.bin_dir",
		p.Server, p.Path, strings.Join(p.Globs, ", "),
	)
}

func executable(path string) bool {
	_, err := exec.LookPath(path) // does not search PATH if the name contains a slash
	return err == nil
}

// VersionTimeout limits a run of a program with --version.
const VersionTimeout = 10 * time.Second

// MajorVersion runs a PostgreSQL program with --version and returns its major version.
func MajorVersion(ctx context.Context, path string) (int, error) {
	return MajorVersionAs(ctx, nil, path)
}

// MajorVersionAs is like MajorVersion but runs the program as the given user, unless that is nil.
func MajorVersionAs(ctx context.Context, as *syscall.Credential, path string) (int, error) {
	out, err := versionOutput(ctx, as, path, "--version")
	if err != nil {
		return 0, err
	}
	return ParseVersion(out)
}

var minorVersion = regexp.MustCompile(`\(PostgreSQL\) \d+\.(\d+)`)

// VersionNumber returns the version in the output of --version in the form of server_version_num, such as 150004. A
// beta or development version has the minor version 0.
func VersionNumber(out string) (int, error) {
	major, err := ParseVersion(out)
	minor := 0
	if m := minorVersion.FindStringSubmatch(out); m != nil && err == nil {
		minor, err = strconv.Atoi(m[1])
	}
	return major*10000 + minor, err
}

func versionOutput(ctx context.Context, as *syscall.Credential, path, arg string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, VersionTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, path, arg)
	cmd.WaitDelay = time.Second // the child of a wrapper script can keep the pipes open
	// In a new session, the program cannot type into the terminal of an administrator.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Credential: as}
	if as != nil { // that user can read the environment of its processes, and root's may hold credentials
		cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "LD_LIBRARY_PATH=" + os.Getenv("LD_LIBRARY_PATH")}
	}
	var stdout strings.Builder
	var stderr tailWriter
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	err := priority.Run(cmd)
	if _, ok := errors.AsType[*exec.ExitError](err); ok {
		err = fmt.Errorf("%w: %s", err, strings.TrimSpace(stderr.String())) // for example a missing library
	}
	if err != nil {
		return "", fmt.Errorf("could not run %s %s: %w", path, arg, err)
	}
	return stdout.String(), nil
}

// Unprivileged returns the user postgres if this process is root, and otherwise nil. It never derives the user from the
// owner of a file, which that user could replace by a link.
func Unprivileged() (*syscall.Credential, error) {
	if os.Geteuid() != 0 {
		return nil, nil //nolint:nilnil // keeping the current user is the normal case
	}
	u, err := user.Lookup("postgres")
	if err != nil {
		return nil, fmt.Errorf("could not find the user postgres: %w", err)
	}
	uid, uidErr := strconv.ParseUint(u.Uid, 10, 32)
	gid, gidErr := strconv.ParseUint(u.Gid, 10, 32)
	return &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}, errors.Join(uidErr, gidErr)
}

var majorVersion = regexp.MustCompile(`\(PostgreSQL\) (\d+)`)

// ParseVersion extracts the major version from the output of --version.
func ParseVersion(output string) (int, error) {
	m := majorVersion.FindStringSubmatch(output)
	if m == nil {
		return 0, errors.New("could not find a PostgreSQL version in " + strconv.Quote(strings.TrimSpace(output)))
	}
	return strconv.Atoi(m[1])
}

// VersionCache remembers the versions that programs print. It runs a program again only if its file has been replaced,
// so a call normally costs one stat. The zero value is ready for concurrent use.
type VersionCache struct {
	mu   sync.Mutex
	runs map[string]*versionRun
}

type versionRun struct {
	file   os.FileInfo
	output string
	// first and last are the times of the first and the latest run of this file.
	first, last time.Time
}

// Output returns what the program at path prints for the given argument, such as "--version". It returns "" if the
// program is missing or fails, which is normal while a package is being installed. A program that fails is run again
// at intervals that double.
func (c *VersionCache) Output(ctx context.Context, path, arg string) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	file, err := os.Stat(path)
	if err != nil {
		return ""
	}
	now, run := time.Now(), c.runs[path]
	if run == nil || !os.SameFile(run.file, file) || !run.file.ModTime().Equal(file.ModTime()) {
		run = &versionRun{file: file, first: now, last: now}
		if c.runs == nil {
			c.runs = map[string]*versionRun{}
		}
		c.runs[path] = run
	}
	if run.output == "" && now.Sub(run.last) >= run.last.Sub(run.first) {
		run.output, _ = versionOutput(ctx, nil, path, arg) // empty after a failure
		run.last = now
	}
	return run.output
}

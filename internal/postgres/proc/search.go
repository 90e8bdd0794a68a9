package proc

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/postgres/datadir"
)

// ProgramSearch looks for PostgreSQL's programs where the configuration does not name their directory.
type Search struct {
	DataDir string // what lies there tells the version that is needed
	Server  string // the name of the server's program, usually postgres
	Path    string // as in $PATH
	// Places are patterns of directories; empty: where the packages of Debian and of Red Hat put them.
	Places []string
}

// Find gives the directory and the major version. PATH comes first, as for any program; then what is installed, if only one version
// is, or the data names it.
func (p Search) Find(ctx context.Context) (dir string, major int, err error) {
	need, _ := datadir.MajorVersion(p.DataDir)  // zero: there is no data, or it cannot be read
	var other []string                          // those of another version
	var broken error                            // one that does not run
	versionIn := func(dir string) (major int) { // zero: no program that runs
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
	if len(p.Places) == 0 {
		p.Places = []string{"/usr/lib/postgresql/*/bin", "/usr/pgsql-*/bin", "/usr/lib/postgresql*/bin", "/usr/local/pgsql/bin"}
	}
	found := map[int]string{}
	for _, pattern := range p.Places {
		dirs, _ := filepath.Glob(pattern) // the patterns are ours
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
		return "", 0, fmt.Errorf("a program of PostgreSQL does not run: %w: mend that, or say postgresql.bin_dir", broken)
	case need != 0 && len(other) > 0:
		return "", 0, fmt.Errorf("the data in %s is of PostgreSQL %d, and only other versions are installed (%s): install that one, or say postgresql.bin_dir",
			p.DataDir, need, strings.Join(other, ", "))
	case len(found) == 1:
		for major, dir := range found {
			return dir, major, nil
		}
	case len(found) > 1:
		slices.Sort(other)
		return "", 0, fmt.Errorf("several versions of PostgreSQL are installed (%s): say which in postgresql.bin_dir", strings.Join(other, ", "))
	}
	return "", 0, fmt.Errorf("no program %s in PATH (%s) nor in %s: install PostgreSQL's server, or say postgresql.bin_dir",
		p.Server, p.Path, strings.Join(p.Places, ", "))
}

func executable(path string) bool {
	_, err := exec.LookPath(path) // which looks no further for a path
	return err == nil
}

// versionTime is plenty for a program that only says its version.
const VersionTimeout = 10 * time.Second

// ProgramMajor asks a program of PostgreSQL for its major version.
func MajorVersion(ctx context.Context, path string) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, VersionTimeout)
	defer cancel()
	out, err := exec.CommandContext(ctx, path, "--version").Output()
	if e, ok := errors.AsType[*exec.ExitError](err); ok {
		err = fmt.Errorf("%w: %s", err, strings.TrimSpace(string(e.Stderr))) // a library that is missing, say
	}
	if err != nil {
		return 0, fmt.Errorf("%s --version: %w", path, err)
	}
	return ParseVersion(string(out))
}

func ParseVersion(output string) (int, error) {
	m := regexp.MustCompile(`\(PostgreSQL\) (\d+)`).FindStringSubmatch(output)
	if m == nil {
		return 0, errors.New("no version in " + strconv.Quote(strings.TrimSpace(output)))
	}
	return strconv.Atoi(m[1])
}

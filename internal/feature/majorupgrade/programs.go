package majorupgrade

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// programsFile, in the state directory, records the programs that an upgrade has selected.
const programsFile = "programs.json"

// programs is one installation of PostgreSQL.
type programs struct {
	Major int    `json:"major"`
	Dir   string `json:"dir"`
}

func (p programs) path(name string) string { return filepath.Join(p.Dir, name) }

// findPrograms returns the installation of a major version. It first tries the path of the current one with the version
// replaced, then PATH and the locations of Debian's and Red Hat's packages.
func findPrograms(ctx context.Context, current programs, major int) (programs, error) {
	if current.Major == major {
		return current, nil
	}
	version := strconv.Itoa(major)
	sibling := regexp.MustCompile(`(^|[^0-9])`+strconv.Itoa(current.Major)+`([^0-9]*)$`).
		ReplaceAllString(current.Dir, "${1}"+version+"${2}")
	packaged := []string{"/usr/lib/postgresql/" + version + "/bin", "/usr/pgsql-" + version + "/bin"}
	for _, dir := range slices.Concat([]string{sibling}, filepath.SplitList(os.Getenv("PATH")), packaged) {
		if filepath.IsAbs(dir) && majorIn(ctx, dir) == major {
			return programs{major, dir}, nil
		}
	}
	if sibling != current.Dir && !slices.Contains(packaged, sibling) {
		packaged[0] = sibling
	}
	return programs{}, fmt.Errorf("could not find PostgreSQL %d in %s, %s or PATH", major, packaged[0], packaged[1])
}

// majorIn returns the version of the server in dir, or zero if there is none that runs.
func majorIn(ctx context.Context, dir string) int {
	major, _ := proc.MajorVersion(ctx, filepath.Join(dir, "postgres"))
	return major
}

// BinDir returns the directory of the programs that a member must use. That is configured, which may be empty, unless
// an upgrade has selected another major version, and either the data is of that version or there is no data and the
// configured version is older.
func BinDir(ctx context.Context, configured, stateDir, dataDir string) string {
	var saved programs
	text, err := fsutil.ReadSmall(filepath.Join(stateDir, programsFile), fsutil.SmallFileMax)
	if err != nil || json.Unmarshal(text, &saved) != nil {
		return configured
	}
	data, _ := datadir.MajorVersion(dataDir) // zero during a clone or an upgrade
	given := 0
	if configured != "" {
		given = majorIn(ctx, configured)
	}
	forData := data == saved.Major && given != saved.Major
	forClone := data == 0 && given < saved.Major
	needed := forData || forClone
	if !needed || majorIn(ctx, saved.Dir) != saved.Major {
		return configured
	}
	return saved.Dir
}

// current returns the programs that the member uses.
func (l *Local) current(ctx context.Context) programs {
	dir := l.pg.Options().BinDir
	return programs{majorIn(ctx, dir), dir}
}

// UsePrograms makes the member use the programs of a major version, also after a restart of the agent.
func (l *Local) UsePrograms(ctx context.Context, major int) error {
	p, err := findPrograms(ctx, l.current(ctx), major)
	if err != nil {
		return fmt.Errorf("%w: install it, because the cluster runs that version", err)
	}
	return l.use(p)
}

func (l *Local) use(p programs) error {
	if err := l.pg.Data.SaveJSON(programsFile, p); err != nil {
		return fmt.Errorf("could not record the programs of PostgreSQL %d: %w", p.Major, err)
	}
	if p.Dir != l.pg.Options().BinDir {
		l.log.Info("switched to the programs of another major version", zap.String("bin_dir", p.Dir))
		l.pg.SetBinDir(p.Dir)
	}
	return nil
}

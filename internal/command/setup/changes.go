package setup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/feature/generated"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// change is one modification of the host.
type change struct {
	text  string // reports it, in the past tense
	apply func() error
}

// changes runs all checks, and returns the changes that the host needs, in order. It does not modify the host.
func (p *plan) changes(ctx context.Context, progress io.Writer) ([]change, error) {
	if err := cmp.Or(p.checkLeftovers(), p.checkPrograms(ctx), p.checkAdopted(ctx)); err != nil {
		return nil, err
	}
	if err := p.checkVIP(ctx); err != nil {
		return nil, err
	}
	// Once the member has run, its services are the operator's: one that is stopped must stay stopped.
	hasRun := hasFiles(p.DataDir) && !p.adopting
	stops, err := p.releasePorts(ctx, hasRun)
	if err != nil {
		return nil, err
	}
	files, err := p.fileChanges(hasRun)
	if err != nil {
		return nil, err
	}
	directories, err := p.directoryChanges(ctx, hasRun)
	if err != nil {
		return nil, err
	}
	starts, err := p.unitChanges(ctx, hasRun)
	if err != nil {
		return nil, err
	}
	files, starts = append(p.storeClients(ctx), files...), append(p.clientRestarts(ctx), starts...)
	return slices.Concat(files, directories, stops, starts), p.checkBackup(ctx, progress)
}

// releasePorts returns the changes that stop the unused services of Debian's packages. It fails if anything else uses
// one of the member's ports.
func (p *plan) releasePorts(ctx context.Context, hasRun bool) (changes []change, _ error) {
	released := map[int]bool{p.Port: p.adopting}
	if !hasRun && !p.adopting {
		unused, err := unusedDebianClusters(ctx, p.Port)
		if err != nil {
			return nil, err
		}
		for _, c := range unused {
			released[p.Port] = true
			changes = append(changes, change{
				fmt.Sprintf("Disabled the empty PostgreSQL cluster %s. Its files remain in %s.", c, c.dataDir),
				func() error { return c.disable(ctx) },
			})
		}
	}
	if p.Pooler {
		stop, active, err := disablePackagedPgBouncer(ctx)
		if err != nil {
			return nil, err
		}
		changes, released[writePort] = append(changes, stop...), active
	}
	return changes, p.checkPorts(ctx, released)
}

func (p *plan) fileChanges(hasRun bool) ([]change, error) {
	group, err := lookupGroup("postgres", "install the PostgreSQL server package")
	if err != nil {
		return nil, err
	}
	secret, identity, err := p.identity()
	if err != nil {
		return nil, err
	}
	files := []file{
		{path: p.SecretFile, text: secret + "\n", group: group},
		{path: p.Config, text: string(p.configuration()), group: group, update: true},
		{path: p.CAFile, text: string(identity.BundlePEM()), group: group, update: true, public: true},
	}
	if len(p.BackupOptions) > 0 && !hasRun {
		if dir := filepath.Dir(backupOptionsFile); !onlyRootControls(dir) {
			return nil, errhint.With(
				fmt.Errorf("could not store the backup credentials: other users than root can change %s", dir),
				"make root the owner of it and its parent, with mode 755",
			)
		}
		// Before the configuration, because a later run reads the options from this file.
		files = slices.Insert(files, 1, file{
			path: backupOptionsFile, text: p.backupOptionsText(), group: group, update: p.existing == nil,
		})
	}
	forClients, err := p.clientFiles()
	if err != nil {
		return nil, err
	}
	files = slices.Concat(p.appPasswordFiles(), p.formerFiles(group), files, forClients)
	inputs := generated.Inputs{VIP: p.VIP}
	if p.Pooler {
		more, err := p.poolerFiles(secret)
		if err != nil {
			return nil, err
		}
		files, inputs.PoolerNames = append(files, more...), p.poolerNames()
	}
	record, _ := json.Marshal(inputs) // it has only strings
	files = append(files, file{       // after the files that it describes
		path: filepath.Join(filepath.Dir(p.SecretFile), generated.FileName), text: string(record), group: group, update: true,
	})
	var changes []change
	for _, f := range files {
		if err := f.checkDirectory(); err != nil {
			return nil, err
		}
		if old, err := os.ReadFile(f.path); err != nil || f.update && string(old) != f.text {
			changes = append(changes, change{"Wrote " + f.path + ".", f.write})
		}
	}
	return changes, nil
}

// directoryChanges creates a data directory and its state directory outside baseDir, where the agent may not be able
// to. It never changes the owner of an existing directory.
func (p *plan) directoryChanges(ctx context.Context, hasRun bool) (changes []change, _ error) {
	owner, err := proc.Unprivileged()
	if err != nil || owner == nil || hasRun || fsutil.Inside(p.DataDir, baseDir) {
		return nil, err
	}
	for _, dir := range []string{filepath.Clean(p.DataDir), filepath.Clean(p.DataDir) + ".pgha"} {
		nearest := dir
		for !exists(nearest) {
			nearest = filepath.Dir(nearest)
		}
		if _, err := run(ctx, "runuser", "-u", "postgres", "--", "test", "-w", nearest); err == nil {
			continue
		}
		if nearest == dir || !onlyRootControls(nearest) {
			return nil, flagError("data-dir", p.DataDir, "the user postgres cannot write to "+nearest,
				fmt.Sprintf("run: install -d -o postgres -g postgres -m 700 %q", dir))
		}
		changes = append(changes, change{"Created " + dir + ".", func() error {
			return fsutil.Sequence(
				func() error { return makePublicDir(filepath.Dir(dir)) },
				func() error { return os.Mkdir(dir, 0o700) },
				func() error { return os.Lchown(dir, int(owner.Uid), int(owner.Gid)) },
			)
		}})
	}
	return changes, nil
}

// units returns the systemd units of this host.
func (p *plan) units() []string {
	if p.runsEtcd() {
		return append([]string{"pgha-etcd", "pgha-agent"}, p.clientUnits()...)
	}
	return append([]string{"pgha-agent"}, p.clientUnits()...)
}

func (p *plan) startsUnits() bool { return !p.NoStart && p.Config == DefaultConfig && hasSystemd() }

func (p *plan) unitChanges(ctx context.Context, hasRun bool) (changes []change, _ error) {
	if !p.startsUnits() {
		return nil, nil
	}
	units := p.units()
	if hasRun {
		units = p.clientUnits()
	}
	units = slices.DeleteFunc(units, func(unit string) bool {
		return unitIs(ctx, unit, "enabled") && unitIs(ctx, unit, "active")
	})
	if len(units) == 0 {
		return nil, nil
	}
	if _, err := run(ctx, "systemctl", append([]string{"cat"}, units...)...); err != nil {
		return nil, errhint.With(fmt.Errorf("could not find pgha's units: %w", err),
			"install the pgha package, or use --no-start")
	}
	if unitIs(ctx, "pgha-agent", "active") {
		changes = append(changes, systemctl(ctx, "Reloaded pgha-agent.", "reload", "pgha-agent"))
	}
	text := "Enabled and started " + strings.Join(units, ", ") + "."
	return append(changes, systemctl(ctx, text, append([]string{"enable", "--now"}, units...)...)), nil
}

func hasSystemd() bool { return exists("/run/systemd/system") }

// unitIs reports whether a unit is "enabled" or "active".
func unitIs(ctx context.Context, unit, state string) bool {
	_, err := run(ctx, "systemctl", "is-"+state, "--quiet", unit)
	return err == nil
}

func systemctl(ctx context.Context, text string, args ...string) change {
	return change{text, func() error {
		if _, err := run(ctx, "systemctl", args...); err != nil {
			return fmt.Errorf("could not %s: %w", strings.Join(args, " "), err)
		}
		return nil
	}}
}

// lookupGroup returns the primary group of a user, or -1 if the caller is not root and files keep the caller's group.
func lookupGroup(name, hint string) (int, error) {
	if os.Geteuid() != 0 {
		return -1, nil
	}
	u, err := user.Lookup(name)
	if err != nil {
		return 0, errhint.With(fmt.Errorf("could not find the user %s: %w", name, err), "%s", hint)
	}
	return strconv.Atoi(u.Gid)
}

// file is a file that init writes.
type file struct {
	path, text string
	group      int  // may read it
	public     bool // all users may read it
	private    bool // only its owner may read it
	update     bool // an existing file with other content is replaced
}

// checkDirectory refuses a directory in which another user, such as postgres, could redirect root's write with a link.
func (f file) checkDirectory() error {
	dir, err := filepath.Abs(filepath.Dir(f.path))
	if err != nil || os.Geteuid() != 0 || onlyRootControls(dir) {
		return err
	}
	return errhint.With(
		fmt.Errorf("could not write %s: its path has a link, or a directory that other users than root can change", f.path),
		"make root the owner of %s and its parents, with mode 755", dir)
}

func (f file) write() error {
	dir, mode := filepath.Dir(f.path), os.FileMode(0o640)
	if f.public {
		mode = 0o644
	} else if f.private {
		mode = 0o600
	}
	finish := func(t *os.File) error { return errors.Join(t.Chown(-1, f.group), t.Chmod(mode), t.Sync()) }
	err := fsutil.Sequence(
		func() error { return makePublicDir(dir) },
		func() error { return fsutil.Replace(f.path, []byte(f.text), finish) },
		func() error { return fsutil.Sync(dir) },
	)
	if err != nil {
		return fmt.Errorf("could not write %s: %w", f.path, err)
	}
	return nil
}

// onlyRootControls reports whether all existing parts of a path are directories that only root can change. Another user
// could otherwise redirect root's changes with a link.
func onlyRootControls(dir string) bool {
	var stat syscall.Stat_t
	if syscall.Lstat(dir, &stat) == nil && (stat.Uid != 0 || stat.Mode&0o022 != 0) { // a link has all permissions
		return false
	}
	parent := filepath.Dir(dir)
	// In a sticky directory of root, such as /tmp, other users cannot replace an existing entry of root.
	if stat.Mode != 0 && syscall.Lstat(parent, &stat) == nil && stat.Uid == 0 && stat.Mode&syscall.S_ISVTX != 0 {
		parent = filepath.Dir(parent)
	}
	return dir == "/" || onlyRootControls(parent)
}

// makePublicDir is like os.MkdirAll but overrides a strict umask, which would lock the services out.
func makePublicDir(dir string) error {
	if exists(dir) {
		return nil
	}
	if err := makePublicDir(filepath.Dir(dir)); err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	return os.Chmod(dir, 0o755) //nolint:gosec // each file has its own permissions
}

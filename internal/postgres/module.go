package postgres

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/postgres/conf"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// ModuleName is the file name of pgha's PostgreSQL module, whose source is in cmd/pgha-module.
const ModuleName = "pgha.so"

// ModuleConf is the file in the state directory that loads the module. Its setting must not be copied to other servers.
const ModuleConf = "pgha-module.conf"

const (
	sessionPreloadSetting = "session_preload_libraries"
	includeIfExists       = "include_if_exists"
	// moduleCheckTimeout limits one run of the temporary postmaster, which takes some milliseconds.
	moduleCheckTimeout = 10 * time.Second
	// moduleRecheckInterval is how long a failed check counts for a running server. Its cause may be temporary.
	moduleRecheckInterval = 30 * time.Second
	// moduleUnsupported is the exit status of the module's check in a server that it does not support.
	moduleUnsupported = 3
)

// ModulePaths returns the places of the module for the agent's executable: the same directory, and that of the
// packages.
func ModulePaths(executable string) []string {
	dir := filepath.Dir(executable)
	return []string{filepath.Join(dir, ModuleName), filepath.Join(dir, "..", "lib", "pgha", ModuleName)}
}

// Module makes new sessions load pgha's module, which keeps cancel requests from ending a commit's wait for a standby.
//
// A library that cannot be loaded fails every login. The setting is therefore in a file of its own in the state
// directory, which no backup or clone copies, and which exists only while the server accepts the module. It names a
// copy of the module, which outlasts the package.
type Module struct {
	*instance

	// checking serializes the selection of a file, which can take seconds, and guards these fields.
	checking sync.Mutex
	source   string // the installed file
	content  []byte
	verdicts map[string]moduleVerdict // by path

	mu sync.Mutex // guards ModuleConf and these fields
	// userLibraries returns the list that would apply without the module. It is nil before the first WriteConfig.
	userLibraries func() string
	// selected is true once path is known. path is empty if the server can load no file.
	selected  bool
	path      string
	withdrawn bool
}

// moduleVerdict is the result of a check of one build of the module, with one program of the server.
type moduleVerdict struct {
	build, server string
	at            time.Time
	err           error
}

// include returns the last line of postgresql.conf.
func (m *Module) include() []conf.Setting {
	if len(m.opt.ModulePaths) == 0 {
		return nil
	}
	return []conf.Setting{{Name: includeIfExists, Value: m.Data.StatePath(ModuleConf)}}
}

// writeModule is the step of WriteConfig that updates ModuleConf. It checks the module only before a start, so that it
// never delays a role change. It cannot fail: the server works without the module, and Reconcile reports the cause.
func (w *configWriter) writeModule() error {
	m := w.config.module
	if len(m.opt.ModulePaths) == 0 {
		return nil
	}
	list, given := w.settings[sessionPreloadSetting]
	m.mu.Lock()
	m.userLibraries = func() string {
		if given {
			return list
		}
		return w.includedSettings()[sessionPreloadSetting] // the operator may edit these files at any time
	}
	m.mu.Unlock()
	if m.Data.RequireStopped() == nil {
		if err := m.selectFile(context.Background(), false); err != nil {
			m.log.Warn("PostgreSQL will run without pgha's module", zap.Error(err))
		}
	}
	if changed, err := m.write(); changed && err == nil {
		w.changed.Written = append(w.changed.Written, m.Data.StatePath(ModuleConf))
	}
	return nil
}

// Configured reports whether Reconcile has work, which it has from the first WriteConfig on. It does not block.
func (m *Module) Configured() bool {
	if !m.mu.TryLock() {
		return false
	}
	defer m.mu.Unlock()
	return m.userLibraries != nil
}

// Reconcile restores the module's files for a running server, or removes the setting if the server cannot load the
// module. If changed is true, the caller must request a reload, even after an error. The error explains why new
// sessions lack the module.
func (m *Module) Reconcile(ctx context.Context) (changed bool, err error) {
	unusable := m.selectFile(ctx, true)
	changed, err = m.write()
	return changed, cmp.Or(unusable, err)
}

// Withdraw removes the setting until this process exits, so that a server without pgha depends on none of its files. If
// changed is true and the server is running, the caller must request a reload.
func (m *Module) Withdraw() (changed bool, err error) {
	m.mu.Lock()
	m.withdrawn = true
	m.mu.Unlock()
	return m.write()
}

// write updates ModuleConf.
func (m *Module) write() (changed bool, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	file := m.Data.StatePath(ModuleConf)
	switch {
	case m.withdrawn, m.selected && m.path == "":
		if _, err := os.Lstat(file); errors.Is(err, fs.ErrNotExist) {
			return false, nil
		}
		return true, fsutil.Remove(file)
	case !m.selected:
		return false, nil
	}
	text, err := m.render(m.path)
	if err != nil {
		return false, err
	}
	changed, err = m.Data.WriteIfChanged(file, text, 0o600)
	return changed && err == nil, err
}

// render returns the content of ModuleConf. The caller must hold mu.
func (m *Module) render(path string) ([]byte, error) {
	list := `"` + strings.ReplaceAll(path, `"`, `""`) + `"`
	if m.userLibraries != nil {
		if user := strings.TrimSpace(m.userLibraries()); user != "" {
			list += ", " + user
		}
	}
	text, err := conf.RenderFile(generatedHeader, []conf.Setting{{Name: sessionPreloadSetting, Value: list}})
	return []byte(text), err
}

// selectFile finds a file of the module that the server can load, for the next call of write.
func (m *Module) selectFile(ctx context.Context, running bool) error {
	m.checking.Lock()
	defer m.checking.Unlock()
	path, err := m.loadableFile(ctx, running)
	if ctx.Err() != nil {
		return ctx.Err()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.selected, m.path = true, path
	return err
}

// loadableFile prefers a copy in the state directory. If that fails, as it does on a volume that is mounted with
// noexec, it uses the installed file.
func (m *Module) loadableFile(ctx context.Context, running bool) (string, error) {
	if err := m.read(); err != nil {
		return "", err
	}
	// Each build has its own name, and none is deleted, because a parallel worker loads the file that its session has.
	sum := sha256.Sum256(m.content)
	build := hex.EncodeToString(sum[:6])
	copied := m.Data.StatePath(ModuleName + "." + build)
	err := m.Data.EnsureDir(m.opt.StateDir)
	if err == nil {
		_, err = m.Data.WriteIfChanged(copied, m.content, 0o700)
	}
	if err == nil && m.verify(ctx, copied, build, running) == nil {
		return copied, nil
	}
	if err := m.verify(ctx, m.source, build, running); err != nil {
		return "", err
	}
	return m.source, nil
}

// read reads the installed module. If that has disappeared, the previous content remains.
func (m *Module) read() error {
	var errs []string
	for _, path := range m.opt.ModulePaths {
		content, err := os.ReadFile(path)
		if err == nil {
			m.source, m.content = path, content
			return nil
		}
		errs = append(errs, err.Error())
	}
	if m.content != nil {
		return nil
	}
	return errhint.With(errors.New(strings.Join(errs, "; ")),
		"install "+ModuleName+" from pgha's release in one of these places")
}

// serverIdentity returns a text that changes with the server's program and with the version of the data.
func (m *Module) serverIdentity() string {
	var st unix.Stat_t
	program, _ := exec.LookPath(m.bin("postgres"))
	_ = unix.Stat(program, &st) // the check reports a missing program
	return fmt.Sprint(st.Dev, st.Ino, st.Mtim, m.major())
}

// verify is check with a cache.
func (m *Module) verify(ctx context.Context, path, build string, running bool) error {
	if err := unix.Access(path, unix.X_OK); err != nil { // it fails as soon as the volume is remounted with noexec
		return errhint.With(fmt.Errorf("could not execute %s: %w", path, err),
			"give the file mode 0755, on a file system that is not mounted with noexec")
	}
	// A running server keeps a file that it has accepted, because a check can also fail for lack of resources.
	last, known := m.verdicts[path]
	if !known && running && m.inEffect(path) {
		last = moduleVerdict{build: build} // the previous agent has checked it
		m.verdicts[path] = last
	}
	server := m.serverIdentity()
	switch {
	case last.build != build:
	case last.err == nil && (running || last.server == server):
		return nil
	case running && last.server == server && time.Since(last.at) < moduleRecheckInterval:
		return last.err
	}
	err := m.check(ctx, path)
	if ctx.Err() == nil {
		m.verdicts[path] = moduleVerdict{build: build, server: server, at: time.Now(), err: err}
	}
	return err
}

// inEffect reports whether ModuleConf already has the content for this copy. The installed file does not count,
// because its content can change under the same name.
func (m *Module) inEffect(path string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	want, err := m.render(path)
	have, _ := os.ReadFile(m.Data.StatePath(ModuleConf))
	return path != m.source && err == nil && bytes.Equal(have, want)
}

// check lets the server's program load the file. Unlike LOAD, this works before the start, so that even the first
// session has the module. The temporary postmaster has only a control file and no socket, and the module ends it.
func (m *Module) check(ctx context.Context, path string) error {
	dir := m.Data.StatePath("module-check")
	defer func() { _ = os.RemoveAll(dir) }()
	if err := errors.Join(os.RemoveAll(dir), m.Data.Skeleton(dir)); err != nil {
		return fmt.Errorf("could not test %s: %w", path, err)
	}
	ctx, cancel := context.WithTimeout(ctx, moduleCheckTimeout)
	defer cancel()
	out, err := m.runner.Run(ctx, proc.Cmd{
		Name: "postgres", Path: m.bin("postgres"), Env: []string{"PGHA_MODULE_CHECK=1"},
		Args: []string{
			"-D", dir, "--config-file=" + os.DevNull, "--listen_addresses=", "--unix_socket_directories=",
			"--min_wal_size=2GB", "--max_wal_size=2GB", // twice the largest segment
			"--log_line_prefix=", `--shared_preload_libraries="` + strings.ReplaceAll(path, `"`, `""`) + `"`,
		},
	})
	if err == nil {
		return nil
	}
	if exit, ok := errors.AsType[*proc.ExitError](err); ok && exit.Code == moduleUnsupported {
		return errhint.With(fmt.Errorf("%s does not support this build of PostgreSQL %d", path, m.major()),
			"upgrade pgha")
	}
	return errhint.With(fmt.Errorf("PostgreSQL could not load %s: %s", path, cmp.Or(fatalLines(out), err.Error())),
		"install the file from pgha's release for this architecture, and let PostgreSQL's user execute it")
}

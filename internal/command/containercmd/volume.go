package containercmd

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/container"
)

// dataVersion returns the major version of the data in dir, or "" if there is none.
func dataVersion(dir string) string {
	text, _ := os.ReadFile(filepath.Join(dir, "PG_VERSION")) // the agent reports an unreadable directory
	return strings.TrimSpace(string(text))
}

// dataDirSetting returns the name of the variable or setting that selects the data directory.
func dataDirSetting(env container.Environment, file config.Given) string {
	const path = "postgresql.data_dir"
	for _, name := range []string{"PGHA_POSTGRESQL_DATA_DIR", "PATRONI_POSTGRESQL_DATA_DIR"} {
		if env[name] != "" || env[name+"_FILE"] != "" {
			return name
		}
	}
	if file.IsSet(path) {
		return path
	}
	return "PGDATA"
}

// checkVolume refuses a volume that the member cannot use, or on which it would create a cluster beside existing data.
func (im *image) checkVolume(m *container.Member, file config.Given) error {
	setting := dataDirSetting(im.env, file)
	inFile := setting == "postgresql.data_dir"
	if err := checkAbandoned(m, file, inFile); err != nil {
		return err
	}
	if exists(m.SavedDir) { // a container has started on this volume
		return nil
	}
	volume := filepath.Dir(m.DataDir)
	empty := dataVersion(m.DataDir) == ""
	needed := []string{m.DataDir}
	if filepath.Dir(m.StateDir) == volume {
		if empty && im.host.IsMountPoint(m.DataDir) {
			return fmt.Errorf("%s=%s is the mount point of the volume, which leaves no place for the agent's state "+
				"directory: set %[1]s=%[2]s/pgdata", setting, m.DataDir)
		}
		needed = []string{volume, m.DataDir}
	}
	for _, dir := range needed {
		if err := checkWritable(dir); err != nil {
			return err
		}
	}
	if !empty || inFile { // the directory in a file may be one of several on a shared volume
		return nil
	}
	switch found := findCluster(volume); found {
	case "":
		return nil
	case volume:
		return fmt.Errorf("%s contains a PostgreSQL %s cluster from another image, but the data directory is %s. "+
			"To use the existing data, mount its volume at %[3]s; to create a new cluster, use a different volume",
			volume, dataVersion(found), m.DataDir)
	default:
		return fmt.Errorf("%s contains a PostgreSQL %s cluster, but the data directory is %s. "+
			"To use the existing data, set %s=%[1]s; to create a new cluster, use a different volume",
			found, dataVersion(found), m.DataDir, setting)
	}
}

// checkAbandoned refuses a directory of the file that is empty while the default one has data. Released images
// overlooked some spellings of these settings, and used the default.
func checkAbandoned(m *container.Member, file config.Given, dataDirInFile bool) error {
	refuse := func(setting, named, used string) error {
		return fmt.Errorf("%s=%s has no data, but %s has. To use the existing data, remove that setting from the file; "+
			"otherwise move the data away", setting, named, used)
	}
	if dataDirInFile && dataVersion(m.DataDir) == "" && dataVersion(m.DefaultDataDir) != "" {
		return refuse("postgresql.data_dir", m.DataDir, m.DefaultDataDir)
	}
	const setting = "pgha.etcd.data_dir"
	etcdDirInFile := file.IsSet(setting) && m.Env["PGHA_EMBEDDED_ETCD_DATA_DIR"] == ""
	if etcdDirInFile && !hasEntries(file.Text(setting)) && hasEntries(m.DefaultEtcdDir()) {
		return refuse(setting, file.Text(setting), m.DefaultEtcdDir())
	}
	return nil
}

func hasEntries(dir string) bool {
	entries, _ := os.ReadDir(dir) // a missing directory has none
	return len(entries) > 0
}

func isWritable(path string) bool { return unix.Access(path, unix.W_OK) == nil }

// checkWritable accepts a directory that does not exist.
func checkWritable(dir string) error {
	var stat unix.Stat_t
	if exists := unix.Stat(dir, &stat) == nil; !exists || isWritable(dir) {
		return nil
	}
	return fmt.Errorf("user %d cannot write to %s, which is owned by user %d. Use a named volume, or change the owner "+
		"of the mounted directory: chown -R %[1]d:%[4]d DIRECTORY (rootless podman: podman unshare chown …)",
		os.Geteuid(), dir, stat.Uid, os.Getegid())
}

// findCluster returns the first data directory in a volume, at most three levels down, or "".
func findCluster(volume string) (found string) {
	_ = fs.WalkDir(os.DirFS(volume), ".", func(path string, entry fs.DirEntry, err error) error { // it returns no error
		switch {
		case err != nil, !entry.IsDir():
		case entry.Name() == "base", strings.Count(path, "/") >= 3: // each database has a file PG_VERSION too
			return fs.SkipDir
		case exists(filepath.Join(volume, path, "PG_VERSION")):
			found = filepath.Join(volume, path)
			return fs.SkipAll
		}
		return nil //nolint:nilerr // an unreadable directory is skipped
	})
	return found
}

// save keeps the member's name and secrets for the next container on this volume. It fails only for a random secret,
// which nothing could restore.
func (im *image) save(m *container.Member) error {
	for name, value := range m.SavedFiles() {
		path := filepath.Join(m.SavedDir, name)
		err := saveFile(path, value+"\n")
		if err != nil && name == container.RandomSecretFile {
			return fmt.Errorf("could not save the cluster secret: %w", err)
		}
		if err != nil {
			im.logf("WARNING", "could not save %s: %v; set PGHA_NAME, and do not change the superuser password", path, err)
		}
	}
	return nil
}

// saveFile does not write a file that is up to date, so that a container also starts on a full volume.
func saveFile(path, text string) error {
	if present, _ := os.ReadFile(path); string(present) == text {
		return nil
	}
	dir := filepath.Dir(path)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	if err := fsutil.Replace(path, []byte(text), (*os.File).Sync); err != nil {
		return err
	}
	return fsutil.Sync(dir)
}

// restrictPermissions undoes what Kubernetes does to a volume with fsGroup. PostgreSQL refuses these permissions, and
// reports the files of other owners, which cannot be changed here.
func restrictPermissions(m *container.Member) {
	if info, err := os.Stat(m.DataDir); err == nil {
		_ = os.Chmod(m.DataDir, info.Mode()&^0o027)
	}
	_ = os.Chmod(filepath.Join(m.StateDir, "tls", pki.MemberFileName), 0o600)
}

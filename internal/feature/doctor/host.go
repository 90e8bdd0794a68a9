package doctor

import (
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/postgres/datadir"
)

// MeasureVolumes returns the file systems of a data directory, its WAL and tablespaces, and the other directories, each
// once. It skips directories that do not exist.
func MeasureVolumes(dataDir string, others ...string) ([]Volume, error) {
	dirs := []string{dataDir, filepath.Join(dataDir, "pg_wal")}
	spaces, _ := os.ReadDir(filepath.Join(dataDir, "pg_tblspc")) // missing before the first clone
	for _, space := range spaces {
		dirs = append(dirs, filepath.Join(dataDir, "pg_tblspc", space.Name()))
	}
	var volumes []Volume
	var errs []error
	seen := map[uint64]bool{}
	for _, dir := range append(dirs, others...) {
		var st unix.Stat_t
		dir, err := filepath.EvalSymlinks(dir)
		if err == nil {
			err = unix.Stat(dir, &st)
		}
		if errors.Is(err, fs.ErrNotExist) || err == nil && seen[st.Dev] {
			continue
		}
		v := Volume{Path: dir}
		if err == nil {
			v.SizeBytes, v.FreeBytes, err = datadir.VolumeSpace(dir)
		}
		if err != nil {
			errs = append(errs, err)
			continue
		}
		seen[st.Dev], volumes = true, append(volumes, v)
	}
	return volumes, errors.Join(errs...)
}

// readCertificates reads the files that the settings name, except those in skipDir.
func readCertificates(files map[string]string, skipDir string) ([]Certificate, error) {
	var found []Certificate
	var errs []error
	seen := map[string]bool{"": true}
	for _, setting := range slices.Sorted(maps.Keys(files)) {
		file := files[setting]
		if seen[file] || filepath.Dir(file) == skipDir {
			continue
		}
		seen[file] = true
		notAfter, err := certificateExpiry(file)
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", setting, err))
			continue
		}
		found = append(found, Certificate{Setting: setting, Path: file, NotAfter: notAfter})
	}
	return found, errors.Join(errs...)
}

// certificateExpiry returns when a PEM file stops working. A chain, which begins with a leaf, ends with its first
// expiry. A bundle of CAs ends with its last, because old CAs often remain in it.
func certificateExpiry(file string) (time.Time, error) {
	rest, err := os.ReadFile(file)
	if err != nil {
		return time.Time{}, err
	}
	var ends []time.Time
	bundle := true
	for block, rest := pem.Decode(rest); block != nil; block, rest = pem.Decode(rest) {
		if cert, err := x509.ParseCertificate(block.Bytes); err == nil {
			ends, bundle = append(ends, cert.NotAfter), bundle && cert.IsCA
		}
	}
	switch {
	case len(ends) == 0:
		return time.Time{}, fmt.Errorf("%s contains no certificate", file)
	case bundle:
		return slices.MaxFunc(ends, time.Time.Compare), nil
	}
	return slices.MinFunc(ends, time.Time.Compare), nil
}

// maxSystemUID is the highest ID of a system user in the builds of systemd by the common distributions.
const maxSystemUID = 999

// RemovesIPC reports whether systemd-logind deletes the shared memory of a user when that user's last login session
// ends. root is the host's file system. System users are exempt (logind.conf(5)).
func RemovesIPC(root fs.FS, uid int) (bool, error) {
	if _, err := fs.Stat(root, "run/systemd/seats"); err != nil || uid <= maxSystemUID {
		return false, nil //nolint:nilerr // logind creates that directory, so it is not running
	}
	// Of the files with the same name, the one in the last of these directories applies.
	main, dropIns := "", map[string]string{}
	for _, dir := range []string{"usr/lib/systemd", "usr/local/lib/systemd", "run/systemd", "etc/systemd"} {
		if _, err := fs.Stat(root, dir+"/logind.conf"); err == nil {
			main = dir + "/logind.conf"
		}
		files, _ := fs.Glob(root, dir+"/logind.conf.d/*.conf") // the pattern is valid
		for _, file := range files {
			dropIns[path.Base(file)] = file
		}
	}
	dropIns[""] = main // sorts first
	removes := true
	for _, name := range slices.Sorted(maps.Keys(dropIns)) {
		if dropIns[name] == "" {
			continue
		}
		text, err := fs.ReadFile(root, dropIns[name])
		if err != nil {
			return false, err
		}
		for line := range strings.Lines(string(text)) {
			if key, value, _ := strings.Cut(line, "="); strings.TrimSpace(key) == "RemoveIPC" {
				removes = systemdBool(value, removes)
			}
		}
	}
	return removes, nil
}

// systemdBool parses a boolean. Like systemd, it keeps the previous value if the text is invalid.
func systemdBool(text string, previous bool) bool {
	text = strings.ToLower(strings.TrimSpace(text))
	switch text {
	case "yes", "y", "on":
		return true
	case "no", "n", "off":
		return false
	}
	if value, err := strconv.ParseBool(text); err == nil {
		return value
	}
	return previous
}

package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/pgha/pgha/internal/config"
)

// An agent that starts as root uses its privileges to create directories only if no other user could have written the
// configuration.
func TestWrittenByRoot_ChecksWholePath(t *testing.T) {
	const otherUser = 65534
	root := os.Geteuid() == 0 // files of other users are never trusted, whatever their mode
	for name, c := range map[string]struct {
		change func(dir string) error
		want   bool
	}{
		"file and path owned by root":           {func(string) error { return nil }, true},
		"link owned by root":                    {func(d string) error { return swap(d, "conf/a.yml", "real.yml") }, true},
		"missing file":                          {func(d string) error { return os.Remove(filepath.Join(d, "conf/a.yml")) }, true},
		"world-writable file":                   {func(d string) error { return os.Chmod(filepath.Join(d, "conf/a.yml"), 0o666) }, false},
		"world-writable directory":              {func(d string) error { return os.Chmod(filepath.Join(d, "conf"), 0o777) }, false},
		"world-writable parent":                 {func(d string) error { return os.Chmod(d, 0o777) }, false},
		"sticky parent":                         {func(d string) error { return os.Chmod(d, 0o777|os.ModeSticky) }, true},
		"directory owned by another user":       {func(d string) error { return chownTo(filepath.Join(d, "conf"), otherUser) }, false},
		"link owned by another user":            {func(d string) error { return otherUsersLink(d, otherUser) }, false},
		"link through another user's directory": {func(d string) error { return linkThroughOtherUser(d, otherUser) }, false},
		"missing file in a world-writable directory": {func(d string) error {
			if err := os.Chmod(filepath.Join(d, "conf"), 0o777|os.ModeSticky); err != nil {
				return err
			}
			return os.Remove(filepath.Join(d, "conf/a.yml"))
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			path := filepath.Join(dir, "conf/a.yml")
			for _, err := range []error{
				os.Mkdir(filepath.Join(dir, "conf"), 0o755), os.WriteFile(path, nil, 0o600), c.change(dir),
			} {
				if err != nil && root {
					t.Fatal(err)
				}
			}
			if got := writtenByRoot(path); got != (c.want && root) {
				t.Errorf("got %t, want %t", got, c.want && root)
			}
		})
	}
	if !writtenByRoot("") {
		t.Error("an empty path (configuration from the environment) was not trusted")
	}
	otherDir := t.TempDir()
	t.Chdir(otherDir)
	if err := os.WriteFile("a.yml", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if writtenByRoot("a.yml") {
		t.Error("a relative path was trusted")
	}
}

// swap moves a file and replaces it with a link to the new location.
func swap(dir, name, to string) error {
	if err := os.Rename(filepath.Join(dir, name), filepath.Join(dir, to)); err != nil {
		return err
	}
	return os.Symlink(filepath.Join(dir, to), filepath.Join(dir, name))
}

func chownTo(path string, uid int) error { return os.Lchown(path, uid, uid) }

func otherUsersLink(dir string, uid int) error {
	if err := swap(dir, "conf/a.yml", "real.yml"); err != nil {
		return err
	}
	return chownTo(filepath.Join(dir, "conf/a.yml"), uid)
}

// linkThroughOtherUser makes a link owned by root resolve to root's file through a link in another user's directory.
func linkThroughOtherUser(dir string, uid int) error {
	otherDir := filepath.Join(dir, "his")
	if err := os.Mkdir(otherDir, 0o755); err != nil {
		return err
	}
	if err := os.Symlink("../conf/real.yml", filepath.Join(otherDir, "link")); err != nil {
		return err
	}
	if err := os.Rename(filepath.Join(dir, "conf/a.yml"), filepath.Join(dir, "conf/real.yml")); err != nil {
		return err
	}
	if err := os.Symlink("../his/link", filepath.Join(dir, "conf/a.yml")); err != nil {
		return err
	}
	return chownTo(otherDir, uid)
}

// An agent that restarts between removing the old data and cloning finds a dangling link.
func TestPrepareDirs_CreatesTargetOfDanglingLink(t *testing.T) {
	top := t.TempDir()
	for link, target := range map[string]string{"data": filepath.Join(top, "disk", "real"), "other": "disk/other"} {
		if err := os.Symlink(target, filepath.Join(top, link)); err != nil {
			t.Fatal(err)
		}
		if err := prepareDirs(owner{uid: os.Getuid(), gid: os.Getgid()}, false, filepath.Join(top, link)); err != nil {
			t.Fatal(err)
		}
		if st, err := os.Stat(filepath.Join(top, link)); err != nil || !st.IsDir() {
			t.Errorf("%s: %v", link, err)
		}
	}
}

// /run is empty after a reboot.
func TestPrepareSockets_CreatesMissingDirectories(t *testing.T) {
	dir := t.TempDir()
	c := config.Default()
	there, gone := filepath.Join(dir, "there"), filepath.Join(dir, "run", "postgresql")
	if err := os.Mkdir(there, 0o700); err != nil {
		t.Fatal(err)
	}
	c.PostgreSQL.Parameters = map[string]string{"unix_socket_directories": there + `, "` + gone + `",@abstract`}
	prepareSockets(owner{os.Getuid(), os.Getgid()}, false, c)
	for path, want := range map[string]os.FileMode{there: 0o700, gone: 0o755} {
		if st, err := os.Stat(path); err != nil || st.Mode().Perm() != want {
			t.Errorf("%s: %v, %v", path, st, err)
		}
	}
}

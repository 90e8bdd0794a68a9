package config

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/fsutil"
)

// FollowsEtcdMembers reports whether the consensus store is an embedded etcd whose members this host saves.
func (c *Config) FollowsEtcdMembers() bool {
	return c.Store().IsEtcd() && (len(c.Pgha.Etcd.Seeds) > 0 || c.StoreUsesTLS())
}

// EtcdMembersFile returns the file in which the agent saves the client addresses of etcd's members.
func (c *Config) EtcdMembersFile() string { return filepath.Join(c.Pgha.StateDir, "etcd_members") }

// KnownEtcdMembers reads EtcdMembersFile. It returns sorted addresses as host:port, or nil if there are none.
func (c *Config) KnownEtcdMembers() []string {
	if !c.FollowsEtcdMembers() || c.Pgha.StateDir == "" {
		return nil
	}
	return ReadAddresses(c.EtcdMembersFile())
}

// CurrentStore is like Store, but adds KnownEtcdMembers to the configured addresses, which may all have been replaced.
func (c *Config) CurrentStore() Store {
	s := c.Store()
	known := c.KnownEtcdMembers()
	if len(known) == 0 || len(s.Etcd3.Hosts) == 0 {
		return s
	}
	current := slices.DeleteFunc(slices.Clone(s.Etcd3.Hosts), func(a string) bool { return !slices.Contains(known, a) })
	if len(c.Pgha.Etcd.Seeds) == 0 {
		current = s.Etcd3.Hosts
	}
	s.Etcd3.Hosts = slices.Concat(current, known, s.Etcd3.Hosts) // Endpoints removes the duplicates
	return s
}

// ReadAddresses returns the lines of a file that have the form host:port. A missing file has none.
func ReadAddresses(path string) []string {
	text, _ := fsutil.ReadSmall(path, fsutil.SmallFileMax)
	return regexp.MustCompile(`(?m)^(\w[\w.-]*|\[[\da-fA-F:.]+\]):\d+$`).FindAllString(string(text), -1)
}

// SaveAddresses durably replaces a file with the sorted addresses, unless it already has them.
func SaveAddresses(path string, addresses []string) error {
	addresses = slices.Compact(slices.Sorted(slices.Values(addresses)))
	if slices.Equal(addresses, ReadAddresses(path)) {
		return nil
	}
	if err := fsutil.Replace(path, []byte(strings.Join(addresses, "\n")+"\n"), (*os.File).Sync); err != nil {
		return err
	}
	return fsutil.Sync(filepath.Dir(path))
}

package certrenewal

import (
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
)

const (
	// namesFile lists the names for clients, one per line. A name outlasts its member's key and a restart of this
	// agent, because a host's proxy keeps forwarding clients while its agent or the consensus store is down.
	namesFile = "client-names"
	// maxNames is the number of names above which those that are no longer in use are dropped, oldest first.
	maxNames = 32
)

// RestoreNames adds the names for clients that an earlier process has saved in dir to the certificate.
func RestoreNames(identity *pki.Identity, dir string) {
	text, _ := fsutil.ReadSmall(filepath.Join(dir, namesFile), fsutil.SmallFileMax) // the service finds them again
	identity.SetClientNames(strings.Fields(string(text)))
	_, _ = identity.Refresh() // the error is in the status
}

func saveNames(identity *pki.Identity, dir string) error {
	text := strings.Join(identity.ClientNames(), "\n")
	if text == "" {
		return nil
	}
	if err := fsutil.ReplaceIfChanged(filepath.Join(dir, namesFile), []byte(text+"\n"), (*os.File).Sync); err != nil {
		return fmt.Errorf("could not save the names of the certificate: %w", err)
	}
	return nil
}

// clientNames returns the names that a client may have dialed when a proxy forwards it to this member.
func clientNames(c config.Clients, s dcs.Snapshot) []string {
	names := c.Names()
	for _, kv := range s.KVs {
		if !c.Proxy || !strings.HasPrefix(kv.Key, dcs.PrefixMembers) {
			continue
		}
		if u, err := url.Parse(dcs.DecodeMemberData(kv).ConnURL); err == nil && u.Hostname() != "" {
			names = append(names, u.Hostname())
		}
	}
	return names
}

// mergeNames appends those of current that known lacks.
func mergeNames(known, current []string) []string {
	names := slices.Clone(known)
	for _, name := range current {
		if !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	excess := len(names) - maxNames
	return slices.DeleteFunc(names, func(name string) bool {
		if excess <= 0 || slices.Contains(current, name) {
			return false
		}
		excess--
		return true
	})
}

package passwords

import (
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"time"
)

// pendingPrefix begins the name of a file that holds one password whose version may not be in the consensus store.
// Each attempt has its own file, because a write to the store that timed out can still be applied.
const pendingPrefix = "password-pending-"

// nextVersion returns a version above previous. The clock orders the versions only if the store has lost its keys.
// The random part keeps a pending password from matching the version that another attempt has recorded.
func nextVersion(previous int64) int64 {
	return max(previous+1, time.Now().UnixNano()) + rand.Int64N(int64(time.Second)) //nolint:gosec // not a secret
}

// resolvePending adopts the pending passwords whose version the consensus store has, and deletes the files of those
// that are adopted or superseded.
func (v *Vault) resolvePending() error {
	if !v.changing.TryLock() {
		return nil // the next call retries
	}
	defer v.changing.Unlock()
	files, _ := fs.Glob(os.DirFS(v.dir), pendingPrefix+"*.json") // the pattern is valid
	for _, file := range files {
		path := filepath.Join(v.dir, file)
		pending, _ := readEntries(path) // if the password is needed, it is reported as unavailable
		recorded, _ := versionsKey.In(v.opts.Snapshot())
		for name, e := range pending {
			if e.Version == recorded[name] {
				if err := v.merge(pending); err != nil {
					return err
				}
			}
			if e.Version <= v.all()[name].Version {
				_ = os.Remove(path) // the next call retries
			}
		}
	}
	return nil
}

// Package passwords keeps the passwords that pgha has generated or rotated, delivers them as files or Kubernetes
// Secrets, and rotates them.
//
// Each member has a Vault in its state directory. A new password gets a version in the consensus store, which
// never holds the password itself. A member that sees a newer version than it has fetches the password from the others,
// over mutual TLS. So the leader after a failover either has the current password or can tell that it does not.
package passwords

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/credential"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/storekey"
	"github.com/pgha/pgha/internal/feature"
)

const (
	vaultFile = "passwords.json"
	// versionsKey holds the newest version of each password.
	versionsKey = storekey.Key[map[string]int64]("pgha/password_versions")
)

// entry is one version of a password. An empty password records that the role was dropped.
type entry struct {
	credential.Login
	Version int64 `json:"version"`
	// Replaces lists earlier passwords, newest first. Wherever one of them is found, Password takes its place.
	Replaces []string `json:"replaces,omitempty"`
}

// Options connects a Vault to the agent. Register sets them, because the agent needs Override before it exists.
type Options struct {
	// Config returns the configuration in effect, to which Override has been applied.
	Config func() *config.Config
	// Dynamic returns the cluster's settings.
	Dynamic func() config.Dynamic
	// Reload rereads the configuration.
	Reload   func() error
	Store    feature.Store
	Snapshot func() dcs.Snapshot
	// Request sends a request with member credentials to another agent, and returns the body of a successful response.
	Request func(ctx context.Context, method string, to client.Target, path string, body any) ([]byte, error)
	// WriteFile replaces a file atomically and durably, unless it already has that content.
	WriteFile func(path string, content []byte, mode fs.FileMode) (written bool, err error)
}

// Vault is a member's copy of the passwords. It is safe for concurrent use.
type Vault struct {
	opts   Options
	dir    string
	shared bool // the members have mutual TLS

	mu        sync.Mutex
	entries   map[string]entry
	lastFetch time.Time

	exporting sync.Mutex
	// changing keeps a pending password from being adopted while a new one is saved, whose Replaces would lack it.
	changing sync.Mutex
}

// Open returns the vault in the state directory of c. If its file is unreadable, it returns an empty vault together
// with the error, and the passwords are fetched again.
func Open(c *config.Config, opts Options) (*Vault, error) {
	entries, err := readEntries(filepath.Join(c.Pgha.StateDir, vaultFile))
	return &Vault{opts: opts, dir: c.Pgha.StateDir, shared: c.Pgha.TLS.Required(), entries: entries}, err
}

func readEntries(path string) (map[string]entry, error) {
	entries := map[string]entry{}
	text, err := os.ReadFile(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		return entries, fmt.Errorf("could not read the rotated passwords: %w", err)
	case json.Unmarshal(text, &entries) != nil || entries == nil: // the decoder's error may quote the file
		return map[string]entry{}, fmt.Errorf("could not read the rotated passwords: %s is damaged", path)
	}
	return entries, nil
}

func (v *Vault) all() map[string]entry {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.entries // never modified, only replaced
}

// merge durably adopts the entries that are newer than the vault's.
func (v *Vault) merge(theirs map[string]entry) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	next, changed := maps.Clone(v.entries), false
	for name, e := range theirs {
		if e.Version > next[name].Version {
			next[name], changed = e, true
		}
	}
	if !changed {
		return nil
	}
	if err := v.writeEntries(vaultFile, next); err != nil {
		return err
	}
	v.entries = next
	return nil
}

func (v *Vault) writeEntries(file string, entries map[string]entry) error {
	text, err := json.Marshal(entries)
	if err == nil {
		_, err = v.opts.WriteFile(filepath.Join(v.dir, file), text, 0o600)
	}
	if err != nil {
		return fmt.Errorf("could not save the password: %w", err)
	}
	return nil
}

// outdated returns the names for which the consensus store has a newer version than the vault.
func (v *Vault) outdated() (names []string) {
	versions, _ := versionsKey.In(v.opts.Snapshot())
	entries := v.all()
	for name, version := range versions {
		if version > entries[name].Version {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// put makes e the current version on this member, and then on all others that respond. The password is saved as pending
// before its version is recorded, so that resolvePending can continue after any failure. It is used only afterwards,
// so that a later rotation supersedes a password that only this member has.
func (v *Vault) put(ctx context.Context, name string, e entry) (unconfirmed []string, err error) {
	var saveErr error
	changed := map[string]entry{}
	_, err = versionsKey.Update(ctx, v.opts.Store, func(versions *map[string]int64) {
		if *versions == nil {
			*versions = map[string]int64{}
		}
		e.Version = nextVersion(max((*versions)[name], v.all()[name].Version))
		changed[name] = e
		saveErr = v.writeEntries(fmt.Sprintf("%s%d.json", pendingPrefix, e.Version), changed)
		if saveErr == nil {
			(*versions)[name] = e.Version
		}
	})
	if saveErr != nil {
		return nil, saveErr
	}
	if err == nil {
		err = v.merge(changed)
	}
	if err != nil {
		return nil, errhint.With(err, "the change may still take effect; fix the cause and repeat the command")
	}
	unconfirmed = v.push(ctx, changed)
	return unconfirmed, errors.Join(v.activate(), v.export())
}

// Load implements LoginStore.
func (v *Vault) Load(ctx context.Context, role string) (credential.Login, error) {
	if slices.Contains(v.outdated(), role) {
		if v.fetchIfDue(ctx); slices.Contains(v.outdated(), role) {
			return credential.Login{}, credential.ErrUnavailable
		}
	}
	return v.all()[role].Login, nil
}

// Save implements LoginStore.
func (v *Vault) Save(ctx context.Context, role string, login credential.Login) ([]string, error) {
	v.changing.Lock()
	defer v.changing.Unlock()
	e := entry{Login: login}
	if old := v.all()[role]; old.Password == login.Password {
		e.Replaces = old.Replaces
	} else if old.Password != "" {
		e.Replaces = []string{old.Password}
	}
	return v.put(ctx, role, e)
}

// Remove implements LoginStore.
func (v *Vault) Remove(ctx context.Context, role string) error {
	if role == credential.RESTAPI { // a role of this name has no generated password, so the entry is not its own
		return nil
	}
	if v.all()[role].Password == "" && !slices.Contains(v.outdated(), role) {
		return nil
	}
	_, err := v.put(ctx, role, entry{})
	return err
}

// Location implements LoginStore.
func (v *Vault) Location(role string) string {
	if v.shared {
		return v.directory(role) + " on each member"
	}
	return v.directory(role) + " on the member that set the password"
}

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

// maxFallbacks limits the replaced passwords with which the agent tries to log in to its own server.
const maxFallbacks = 3

const reloadTimeout = 3 * time.Second

// account is a password in the agent's configuration.
type account struct {
	name      string // the role, or RESTAPI
	user      string
	setting   string
	secretKey string // its key in pgha.credentials.member_secret, if any
	password  *config.Secret
}

// accounts lists the members' own accounts. Several may have the same name.
func accounts(c *config.Config) []account {
	users, rest := &c.PostgreSQL.Authentication, &c.RestAPI.Authentication
	role := func(name, setting, secretKey string, u *config.User) account {
		return account{name, name, "postgresql.authentication." + setting + ".password", secretKey, &u.Password}
	}
	superuser := cmp.Or(users.Superuser.Username, "postgres")
	return []account{
		role(superuser, "superuser", credential.KeySuperuser, &users.Superuser),
		role(users.Replication.Username, "replication", credential.KeyReplication, &users.Replication),
		role(cmp.Or(users.Rewind.Username, superuser), "rewind", "", &users.Rewind),
		{credential.RESTAPI, rest.Username, "restapi.authentication.password", credential.KeyRESTAPI, &rest.Password},
	}
}

func findAccount(c *config.Config, name string) (account, bool) {
	for _, a := range accounts(c) {
		if a.name == name {
			return a, true
		}
	}
	return account{}, false
}

// Override replaces each password in c that a rotation has superseded, because the agent can change neither its file
// nor its environment. Any other password remains, so an operator can still set one by hand.
func (v *Vault) Override(c *config.Config) {
	entries := v.all()
	list := append(accounts(c), account{name: credential.RESTAPI, password: &c.Ctl.Authentication.Password})
	for _, a := range list {
		if e := entries[a.name]; slices.Contains(e.Replaces, a.password.Reveal()) {
			*a.password = config.NewSecret(e.Password)
		}
	}
	superuser := &c.PostgreSQL.Authentication.Superuser
	if e := entries[list[0].name]; e.Password == superuser.Password.Reveal() {
		superuser.Replaced = nil
		for _, password := range e.Replaces[:min(len(e.Replaces), maxFallbacks)] {
			superuser.Replaced = append(superuser.Replaced, config.NewSecret(password))
		}
	}
}

// superseded returns a setting whose password in effect has been rotated, or "".
func (v *Vault) superseded() string {
	entries := v.all()
	for _, a := range accounts(v.opts.Config()) {
		if slices.Contains(entries[a.name].Replaces, a.password.Reveal()) {
			return a.setting
		}
	}
	return ""
}

// activate reloads the configuration if it still has a superseded password, and waits until that has taken effect.
func (v *Vault) activate() error {
	setting := v.superseded()
	if setting == "" {
		return nil
	}
	err := v.opts.Reload()
	// The REST server applies its settings in the background.
	for until := time.Now().Add(reloadTimeout); err == nil && v.superseded() != ""; time.Sleep(reloadTimeout / 100) {
		if time.Now().After(until) {
			err = errors.New("the reload did not take effect; see pghactl list")
		}
	}
	if err != nil {
		return fmt.Errorf("could not use the rotated value of %s: %w", setting, err)
	}
	return nil
}

package passwords

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/credential"
	"github.com/pgha/pgha/internal/config"
)

func (v *Vault) directory(name string) string {
	// The prefix keeps names such as ".." inside the directory.
	if strings.HasPrefix(name, ".") {
		name = "_" + name
	}
	return filepath.Join(v.dir, "credentials", url.PathEscape(name))
}

// addresses returns the configured addresses for applications, or else those of the registered members.
func (v *Vault) addresses() []string {
	addresses := v.opts.Config().Pgha.Credentials.Addresses
	if len(addresses) > 0 {
		return addresses
	}
	var found []string
	for _, m := range v.members() {
		if u, err := url.Parse(m.ConnURL); err == nil && u.Port() != "" {
			found = append(found, u.Host)
		}
	}
	return found
}

// export writes one directory of files for each password, and removes those of dropped roles.
func (v *Vault) export() error {
	v.exporting.Lock()
	defer v.exporting.Unlock()
	endpoint := endpointOf(v.opts.Config(), v.opts.Dynamic())
	endpoint.Addresses = v.addresses()
	var errs []error
	for name, e := range v.all() {
		dir := v.directory(name)
		if name == "" {
			continue
		}
		if e.Password == "" {
			errs = append(errs, os.RemoveAll(dir))
			continue
		}
		delivered := map[string][]byte{}
		for _, key := range []string{keySSLMode, keyURI} {
			delivered[key], _ = os.ReadFile(filepath.Join(dir, key)) // new credentials have no files
		}
		data := endpoint.keys(name, e.Login, delivered)
		if name == credential.RESTAPI {
			data = Endpoint{}.keys(v.opts.Config().RestAPI.Authentication.Username, e.Login, nil)
		}
		err := os.MkdirAll(dir, 0o700)
		for _, key := range slices.Sorted(maps.Keys(data)) { // a crash must not leave keyURI without keySSLMode
			if err == nil {
				_, err = v.opts.WriteFile(filepath.Join(dir, key), data[key], 0o600)
			}
		}
		errs = append(errs, err)
	}
	if err := cmp.Or(errs...); err != nil {
		return fmt.Errorf("could not write the credential files: %w", err)
	}
	return nil
}

// SecretAPI is the part of the Kubernetes API that Secrets uses.
type SecretAPI interface {
	RoleSecret(ctx context.Context, name, role string) (map[string][]byte, error)
	PatchSecret(ctx context.Context, name string, data map[string][]byte) error
}

// Secrets is the LoginStore on Kubernetes. A role's Secret is the only copy of its password, so the password
// outlives the volumes, and one that a user has put there is used.
type Secrets struct {
	// API is nil outside a pod.
	API      SecretAPI
	Settings func() config.Delivery
	Endpoint func() Endpoint
}

var errNoAPI = errors.New("pgha.credentials names a Secret, but the agent has no access to the Kubernetes API")

// name must agree with the template pgha.roleSecret of the Helm chart.
func (s *Secrets) name(role string) string {
	return strings.ReplaceAll(s.Settings().RoleSecret, "{role}", strings.ReplaceAll(strings.ToLower(role), "_", "-"))
}

// Load implements LoginStore.
func (s *Secrets) Load(ctx context.Context, role string) (credential.Login, error) {
	if s.API == nil {
		return credential.Login{}, errNoAPI
	}
	data, err := s.API.RoleSecret(ctx, s.name(role), role)
	if err != nil {
		return credential.Login{}, err
	}
	login := credential.Login{Password: string(data[keyPassword]), Database: string(data["dbname"])}
	for key, value := range s.Endpoint().keys(role, login, data) {
		login.Incomplete = login.Incomplete || !bytes.Equal(data[key], value)
	}
	return login, nil
}

// Save implements LoginStore.
func (s *Secrets) Save(ctx context.Context, role string, login credential.Login) ([]string, error) {
	if s.API == nil {
		return nil, errNoAPI
	}
	delivered, err := s.API.RoleSecret(ctx, s.name(role), role)
	if err != nil {
		return nil, err
	}
	return nil, s.patch(ctx, s.name(role), s.Endpoint().keys(role, login, delivered))
}

func (s *Secrets) patch(ctx context.Context, name string, data map[string][]byte) error {
	if s.API == nil {
		return errNoAPI
	}
	return s.API.PatchSecret(ctx, name, data)
}

// Remove implements LoginStore. It leaves the Secret, which the agent may not delete.
func (s *Secrets) Remove(context.Context, string) error { return nil }

// Location implements LoginStore.
func (s *Secrets) Location(role string) string { return "Secret " + s.name(role) }

package passwords

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/credential"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/memory"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// member is a vault with the parts of an agent that it uses.
type member struct {
	*Vault
	store      *memory.Store
	config     *config.Config
	configured string // all passwords in its configuration file
	reloadErr  error
	down       bool
}

func (m *member) reload() error {
	if m.reloadErr != nil {
		return m.reloadErr
	}
	password, users := config.NewSecret(m.configured), &m.config.PostgreSQL.Authentication
	users.Superuser.Password, users.Rewind.Password = password, password
	users.Replication = config.User{Username: "replicator", Password: password}
	m.config.RestAPI.Authentication.Username, m.config.RestAPI.Authentication.Password = "rest", password
	m.Override(m.config)
	return nil
}

func (m *member) superuserPassword() string {
	return m.config.PostgreSQL.Authentication.Superuser.Password.Reveal()
}

// delivered returns the password in a role's credential files, or "" if there are none.
func (m *member) delivered(role string) string {
	text, _ := os.ReadFile(filepath.Join(m.dir, "credentials", role, "password"))
	return string(text)
}

func (m *member) save(t *testing.T, role, password string) (unconfirmed []string) {
	t.Helper()
	unconfirmed, err := m.Save(t.Context(), role, credential.Login{Password: password, Database: "shop"})
	must(t, err)
	return unconfirmed
}

// newMembers returns two members of a cluster whose configured passwords are "first".
func newMembers(t *testing.T, shared bool) (a, b *member) {
	t.Helper()
	store := memory.NewServer(func() time.Duration { return 0 }).Store("/service/demo")
	byURL := map[string]*member{}
	request := func(ctx context.Context, method string, to client.Target, path string, body any) ([]byte, error) {
		if byURL[to.APIURL].down {
			return nil, errors.New("connection refused")
		}
		text, _ := json.Marshal(body)
		r, w := httptest.NewRequestWithContext(ctx, method, path, bytes.NewReader(text)), httptest.NewRecorder()
		r.TLS = new(tls.ConnectionState)
		if byURL[to.APIURL].ServeHTTP(w, r); w.Code >= http.StatusBadRequest {
			return nil, errors.New(w.Body.String())
		}
		return w.Body.Bytes(), nil
	}
	add := func(name string) *member {
		m := &member{store: store, config: config.Default(), configured: "first"}
		m.config.Name, byURL["https://"+name] = name, m
		m.Vault = &Vault{dir: t.TempDir(), shared: shared, entries: map[string]entry{}, opts: Options{
			Config: func() *config.Config { return m.config }, Reload: m.reload, Store: store, Request: request,
			Dynamic: config.DefaultDynamic,
			Snapshot: func() dcs.Snapshot {
				snapshot, _ := store.Load(t.Context())
				return snapshot
			},
			WriteFile: func(path string, content []byte, mode fs.FileMode) (bool, error) {
				return true, os.WriteFile(path, content, mode)
			},
		}}
		value := fmt.Appendf(nil, `{"api_url": "https://%s", "conn_url": "postgres://%[1]s:5432/postgres"}`, name)
		_, err := store.Apply(t.Context(), dcs.Txn{Then: []dcs.Op{{Key: "members/" + name, Value: value}}})
		must(t, errors.Join(err, m.reload()))
		return m
	}
	return add("a"), add("b")
}

func TestSave_WhoGetsThePassword(t *testing.T) {
	for name, tc := range map[string]struct {
		shared, down bool
		copied       bool
		fetched      bool // when b becomes the leader
	}{
		"with TLS":    {shared: true, copied: true, fetched: true},
		"b is down":   {shared: true, down: true, fetched: true},
		"without TLS": {},
	} {
		a, b := newMembers(t, tc.shared)
		b.down = tc.down
		unconfirmed := a.save(t, "shop", "secret")
		if a.delivered("shop") != "secret" || (b.delivered("shop") == "secret") != tc.copied || (len(unconfirmed) > 0) != tc.down {
			t.Errorf("%s: a has %q, b has %q, unconfirmed: %q", name, a.delivered("shop"), b.delivered("shop"), unconfirmed)
		}
		// The zero Login without an error would make the new leader generate another password.
		login, err := b.Load(t.Context(), "shop")
		if (login.Password == "secret") != tc.fetched || errors.Is(err, credential.ErrUnavailable) == tc.fetched {
			t.Errorf("%s: b loads %+v, %v", name, login, err)
		}
	}
}

func TestSave_KeepsPasswordPrivate(t *testing.T) {
	a, _ := newMembers(t, true)
	a.save(t, "shop", "secret")
	versions, _ := a.opts.Snapshot().Get(string(versionsKey))
	if len(versions.Value) == 0 || bytes.Contains(versions.Value, []byte("secret")) {
		t.Errorf("the consensus store has %q", versions.Value)
	}
	must(t, filepath.Walk(a.dir, func(path string, info fs.FileInfo, err error) error {
		if err == nil && path != a.dir && info.Mode().Perm()&0o077 != 0 {
			t.Errorf("%s has mode %s", path, info.Mode())
		}
		return err
	}))
}

func TestSave_NeedsVersionInStore(t *testing.T) {
	a, b := newMembers(t, true)
	a.store.SetFaults(memory.Faults{Partition: true})
	if _, err := a.Save(t.Context(), "shop", credential.Login{Password: "secret"}); err == nil || len(a.all())+len(b.all()) > 0 {
		t.Errorf("got %v, with the entries %v and %v", err, a.all(), b.all())
	}
}

func TestRemove_DeletesOnlyFilesOfThatRole(t *testing.T) {
	a, b := newMembers(t, true)
	a.save(t, "shop", "secret")
	a.save(t, "report", "other")
	stale := a.all()
	for _, role := range []string{"shop", "unknown", ""} {
		must(t, a.Remove(t.Context(), role))
	}
	must(t, b.merge(stale)) // from a member that was down
	for _, m := range []*member{a, b} {
		must(t, m.export())
		entries, err := os.ReadDir(filepath.Join(m.dir, "credentials"))
		if len(entries) != 1 || m.delivered("report") != "other" || len(m.all()) != 2 {
			t.Errorf("member %s has the files %v and the entries %v: %v", m.config.Name, entries, m.all(), err)
		}
	}
}

// The names in a vault come from other members, and export removes a directory for each dropped one.
func TestExport_HostileNamesStayInsideTheirDirectory(t *testing.T) {
	a, _ := newMembers(t, false)
	a.save(t, "shop", "secret")
	for _, name := range []string{"", ".", "..", "../..", "/", "x/../shop", "shop/", "shop/password"} {
		must(t, a.merge(map[string]entry{name: {Version: 1}}))
		if must(t, a.export()); a.delivered("shop") != "secret" {
			t.Fatalf("dropping %q removed the files of another role", name)
		}
		if dir := a.directory(name); name != "" && filepath.Dir(dir) != filepath.Join(a.dir, "credentials") {
			t.Errorf("%q has the directory %s", name, dir)
		}
	}
}

func TestServeHTTP_NeedsMutualTLS(t *testing.T) {
	for _, tc := range []struct {
		shared bool
		url    string
	}{{false, "https://a"}, {true, "http://a"}} {
		a, _ := newMembers(t, tc.shared)
		a.save(t, "shop", "secret")
		for _, method := range []string{http.MethodGet, http.MethodPost} {
			w, body := httptest.NewRecorder(), strings.NewReader(`{"new": {"password": "x", "version": 1}}`)
			a.ServeHTTP(w, httptest.NewRequest(method, tc.url+SharePath, body))
			if w.Code != http.StatusForbidden || strings.Contains(w.Body.String(), "secret") || len(a.all()) != 1 {
				t.Errorf("%s %+v: got %d %s", method, tc, w.Code, w.Body)
			}
		}
	}
}

func TestSync_URINamesNewMember(t *testing.T) {
	a, _ := newMembers(t, true)
	a.save(t, "shop", "secret")
	s := syncer{vault: a.Vault}
	s.sync(t.Context())
	value := []byte(`{"conn_url": "postgres://c:5432/postgres"}`)
	_, err := a.store.Apply(t.Context(), dcs.Txn{Then: []dcs.Op{{Key: "members/c", Value: value}}})
	must(t, err)
	s.sync(t.Context())
	uri, err := os.ReadFile(filepath.Join(a.directory("shop"), "uri"))
	if !bytes.Contains(uri, []byte("@a:5432,b:5432,c:5432/")) {
		t.Errorf("got %s, %v", uri, err)
	}
}

package passwords

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	baseaccount "github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/base/credential"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/postgres"
)

// secretMap holds Kubernetes Secrets by name.
type secretMap map[string]map[string][]byte

func (s secretMap) RoleSecret(_ context.Context, name, _ string) (map[string][]byte, error) {
	return s[name], nil
}

func (s secretMap) PatchSecret(_ context.Context, name string, data map[string][]byte) error {
	if s[name] == nil {
		s[name] = map[string][]byte{}
	}
	maps.Copy(s[name], data)
	return nil
}

func (m *member) rotator(api SecretAPI, delivery config.Delivery) *Rotator {
	return &Rotator{Vault: m.Vault, Secrets: &Secrets{
		API: api, Settings: func() config.Delivery { return delivery }, Endpoint: func() Endpoint { return Endpoint{} },
	}}
}

// rotate stores a new password of the members, without setting it in PostgreSQL.
func (m *member) rotate(t *testing.T, name, password string) error {
	t.Helper()
	a, _ := findAccount(m.config, name)
	_, err := m.rotator(nil, config.Delivery{}).saveForMembers(t.Context(), a, password)
	return err
}

// The rotator has no dependencies here, so any step after the check would panic.
func TestRotate_RefusesUnusablePasswords(t *testing.T) {
	for _, password := range []string{"a\nb", "a\x00", "a\r", strings.Repeat("x", baseaccount.MaxPasswordBytes+1)} {
		if _, err := new(Rotator).Rotate(t.Context(), RotateRequest{Name: "shop", Password: password}); err == nil {
			t.Errorf("%q was accepted", password)
		}
	}
}

func TestSaveForMembers_ChangesNothingUnlessAllCanFollow(t *testing.T) {
	invalid := errors.New("invalid file")
	for want, change := range map[string]func(a, b *member){
		"without TLS":                  func(a, _ *member) { a.shared = false },
		"member b: connection refused": func(_, b *member) { b.down = true },
		"member a: invalid file":       func(a, _ *member) { a.reloadErr = invalid },
		"invalid file":                 func(_, b *member) { b.reloadErr = invalid },
		"is not set":                   func(a, _ *member) { a.config = config.Default() },
	} {
		a, b := newMembers(t, true)
		change(a, b)
		if err := a.rotate(t, "postgres", "second"); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want %q", err, want)
		}
		if len(a.all())+len(b.all())+len(a.outdated()) > 0 {
			t.Errorf("%s: a password or a version was stored", want)
		}
	}
}

func TestSaveForMembers_RemembersReplacedPasswords(t *testing.T) {
	a, b := newMembers(t, true)
	for _, step := range []struct{ password, replaces string }{
		{"second", "first"}, {"third", "second first"}, {"third", "second first"}, {"first", "third second"},
	} {
		must(t, a.rotate(t, "postgres", step.password))
		for _, m := range []*member{a, b} {
			if got := strings.Join(m.all()["postgres"].Replaces, " "); m.superuserPassword() != step.password || got != step.replaces {
				t.Errorf("%+v: member %s uses %q, which replaces %q", step, m.config.Name, m.superuserPassword(), got)
			}
		}
	}
}

func TestSaveForRole_OnlyPasswordsThatPghaManages(t *testing.T) {
	a, b := newMembers(t, false)
	a.save(t, "shop", "first")
	if _, err := a.rotator(nil, config.Delivery{}).saveForRole(t.Context(), "manual", "x"); err == nil || len(a.all()) != 1 {
		t.Errorf("an unmanaged role: got %v, with the entries %v", err, a.all())
	}
	// A rotation is also the remedy for a new leader, b, that does not have the password.
	for _, m := range []*member{a, b} {
		_, err := m.rotator(nil, config.Delivery{}).saveForRole(t.Context(), "shop", "second")
		if err != nil || m.delivered("shop") != "second" {
			t.Errorf("member %s delivers %q: %v", m.config.Name, m.delivered("shop"), err)
		}
	}
	if e := a.all()["shop"]; e.Database != "shop" || !slices.Equal(e.Replaces, []string{"first"}) {
		t.Errorf("got %+v", e)
	}
}

// The leader sets the password of each entry in PostgreSQL, and publishes those of the members in their Secret.
func TestFinish_UsesOnlyCurrentPasswordsInEffect(t *testing.T) {
	for name, tc := range map[string]struct {
		change             func(a, b *member)
		rotated, published string
	}{
		"in effect": {func(_, _ *member) {}, "postgres shop", "second"},
		"an operator has configured another": {
			func(a, _ *member) { a.configured = "manual"; must(t, a.reload()) }, "shop", "",
		},
		"another member has newer ones": {
			func(a, b *member) { a.down = true; b.save(t, "postgres", "third"); b.save(t, "shop", "third") }, "", "",
		},
	} {
		a, b := newMembers(t, true)
		must(t, errors.Join(a.rotate(t, "postgres", "second"), a.rotate(t, credential.RESTAPI, "second")))
		a.save(t, "never-rotated", "first")
		a.save(t, "shop", "first")
		a.save(t, "shop", "second")
		tc.change(a, b)
		if got := strings.Join(slices.Sorted(maps.Keys(a.rotated())), " "); got != tc.rotated {
			t.Errorf("%s: completes the rotation of %q, want %q", name, got, tc.rotated)
		}
		secrets := secretMap{}
		must(t, a.rotator(secrets, config.Delivery{MemberSecret: "members"}).publish(t.Context()))
		if got := secrets["members"]; string(got[credential.KeySuperuser]) != tc.published || got[credential.KeyReplication] != nil {
			t.Errorf("%s: the Secret has %q", name, got)
		}
	}
}

func TestSupersedes_KeepsPasswordOfOperator(t *testing.T) {
	e := entry{Login: credential.Login{Password: "third"}, Replaces: []string{"second", "first"}}
	for password, want := range map[string]bool{"first": true, "second": true, "third": false, "manual": false} {
		verifier, err := postgres.SCRAMVerifier(password)
		if must(t, err); e.supersedes(verifier, "shop") != want {
			t.Errorf("%s: want %t", password, want)
		}
	}
	if e.supersedes("", "shop") {
		t.Error("a role without a password would get one")
	}
}

func TestSecrets_AdoptsPasswordOfAnotherOperator(t *testing.T) {
	const name = "pg-pguser-my-shop"
	api := secretMap{name: {"password": []byte("theirs")}}
	s := &Secrets{API: api, Settings: func() config.Delivery {
		return config.Delivery{RoleSecret: "pg-pguser-{role}"}
	}, Endpoint: func() Endpoint { return Endpoint{Addresses: []string{"db:5432"}, TLS: true, CA: []byte("ca")} }}
	if got, err := s.Load(t.Context(), "My_Shop"); got != (credential.Login{Password: "theirs", Incomplete: true}) {
		t.Errorf("got %+v, %v", got, err)
	}
	want := credential.Login{Password: "theirs", Database: "shop"}
	_, err := s.Save(t.Context(), "My_Shop", want)
	must(t, errors.Join(err, s.Remove(t.Context(), "My_Shop"))) // the operator deletes the Secret
	if got, err := s.Load(t.Context(), "My_Shop"); got != want {
		t.Errorf("got %+v, %v", got, err)
	}
	wantKeys := []string{
		"ca.crt", "dbname", "host", "jdbc-uri", "libpq-uri", "password", "port", "sslmode", "uri", "user", "username",
	}
	if got := slices.Sorted(maps.Keys(api[name])); !slices.Equal(got, wantKeys) {
		t.Errorf("got the keys %q", got)
	}
}

// A declaration may drop a role that has the name under which the vault keeps the REST API's password.
func TestRemove_KeepsRotatedPasswordOfRESTAPI(t *testing.T) {
	a, _ := newMembers(t, true)
	must(t, errors.Join(a.rotate(t, credential.RESTAPI, "second"), a.Remove(t.Context(), credential.RESTAPI), a.reload()))
	if got := a.config.RestAPI.Authentication.Password.Reveal(); got != "second" {
		t.Errorf("the REST API has the password %q", got)
	}
}

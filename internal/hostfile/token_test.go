package hostfile

import (
	"encoding/base64"
	"errors"
	"reflect"
	"testing"

	"github.com/pgha/pgha/internal/base/storedformat"
)

// testToken returns the token of a new cluster, with a change of its choices.
func testToken(change func(*Choices)) string {
	c := Choices{
		Hosts: []string{"10.0.0.1", "10.0.0.2", "10.0.0.3"}, Cluster: "main", Port: 5432, PGVersion: 15,
		SynchronousMode: "quorum",
	}
	change(&c)
	return EncodeToken(NewSecret(), c)
}

// Anybody can compute the checksum of a token, and root writes its values into files and scripts.
func TestParseToken_RefusesEachUnsafeValue(t *testing.T) {
	const unsafe = "1\n$(id)"
	changes := map[string]func(*Choices){
		"Cluster":         func(c *Choices) { c.Cluster = unsafe },
		"Hosts":           func(c *Choices) { c.Hosts[2] = unsafe },
		"WitnessHost":     func(c *Choices) { c.WitnessHost = unsafe },
		"Port":            func(c *Choices) { c.Port = 22 },
		"SynchronousMode": func(c *Choices) { c.SynchronousMode = unsafe },
		"VIP":             func(c *Choices) { c.VIP = unsafe },
		"DNSName":         func(c *Choices) { c.DNSName = unsafe },
		"Backup":          func(c *Choices) { c.Backup = "/mnt/" + unsafe },
		"PgBackRest":      func(c *Choices) { c.Backup, c.PgBackRest = "/mnt", []byte(`{"global": {"config": "/x"}}`) },
		"BackupMarker":    func(c *Choices) { c.BackupMarker = unsafe },
		"BackupOptions":   func(c *Choices) { c.BackupOptions = map[string]string{"repo1-s3-key": unsafe} },
		"AppVerifier":     func(c *Choices) { c.AppVerifier = unsafe },
		"PrimaryPorts":    func(c *Choices) { c.PrimaryPorts = []int{22} },
		"ReplicaPorts":    func(c *Choices) { c.ReplicaPorts = []int{RESTPort} },
		"PoolMode":        func(c *Choices) { c.PoolMode = unsafe },
		"PoolerSettings":  func(c *Choices) { c.PoolerSettings = map[string]string{"max_client_conn": unsafe} },
		"Etcd3":           func(c *Choices) { c.Etcd3 = []byte(`{"hosts": "a", "protocol": "file"}`) },
		"Former":          func(c *Choices) { c.Former = []string{unsafe} },
		"Adopted":         func(c *Choices) { c.Adopted = unsafe },
		"SiteID":          func(c *Choices) { c.SiteID = unsafe },
		"OtherSite":       func(c *Choices) { c.OtherSite = &OtherSite{Hosts: []string{unsafe}} },
		"Needs":           func(c *Choices) { c.Needs = &Needs{Tablespaces: []string{unsafe}} },
	}
	if _, _, err := ParseToken(testToken(func(*Choices) {})); err != nil {
		t.Fatal(err)
	}
	for field := range reflect.TypeFor[Choices]().Fields() {
		if field.Name == "Pooler" || field.Name == "PGVersion" || field.Name == "Copy" { // every value is safe
			continue
		}
		if changes[field.Name] == nil {
			t.Errorf("Choices.%s needs a check in Validate, and a case here", field.Name)
		} else if _, _, err := ParseToken(testToken(changes[field.Name])); err == nil {
			t.Errorf("a token with an unsafe %s was accepted", field.Name)
		}
	}
}

// The expected values were computed with "openssl dgst -sha256 -hmac". Hosts with different pgha versions rely on them.
func TestToken_DerivationIsStable(t *testing.T) {
	secret := secretOf("ABCDEFGHIJKLMNOPQRSTUVWXYZ")
	if secret != "pgha1-ABCDEFGHIJKLMNOPQRSTUVWXYZ-ded83d" {
		t.Errorf("secret = %s", secret)
	}
	if got, want := (&Host{PasswordSecret: secret}).Password("superuser"), "07b9dda427a24c9a950045b442c4e155"; got != want {
		t.Errorf("password = %s, want %s", got, want)
	}
}

func TestParseToken_RefusesNewerFormatByName(t *testing.T) {
	payload := base64.RawURLEncoding.EncodeToString([]byte(`{"format": 99, "hosts": "of another type"}`))
	_, _, err := ParseToken(signToken(NewSecret(), payload))
	if refusal, ok := errors.AsType[*storedformat.Error](err); !ok || refusal.What != "the token" || refusal.Found != 99 {
		t.Errorf("got %v", err)
	}
}

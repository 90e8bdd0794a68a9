package passwords

import (
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgha/pgha/internal/base/credential"
	"github.com/pgha/pgha/internal/config"
)

func TestKeys_URIKeepsSpecialCharacters(t *testing.T) {
	const password = `p@ss w/o:rd+&%"`
	data := Endpoint{Addresses: []string{"db1:5432", "db2:5433"}}.keys("a.b", credential.Login{Password: password, Database: "my db"}, nil)
	c, err := pgconn.ParseConfig(string(data["uri"]))
	if err != nil || c.User != "a.b" || c.Password != password || c.Database != "my db" || c.ValidateConnect == nil {
		t.Errorf("%s: got %+v, %v", data["uri"], c, err)
	}
	if host, port := string(data["host"]), string(data["port"]); host != "db1,db2" || port != "5432,5433" {
		t.Errorf("host %q, port %q", host, port)
	}
}

func TestKeys_NewCredentialsVerifyTheServer(t *testing.T) {
	const plain, verified = "postgresql://shop:p@db:5432/postgres", "?sslmode=verify-full&sslrootcert=/etc/pgha/ca.crt"
	e, login := Endpoint{Addresses: []string{"db:5432"}, TLS: true, CA: []byte("ca")}, credential.Login{Password: "p"}
	for name, tt := range map[string]struct{ uri, mode, want string }{
		"new":                 {want: plain + verified},
		"delivered earlier":   {uri: plain, want: plain},
		"changed by a user":   {uri: plain, mode: "verify-full\n", want: plain + verified},
		"without a CA":        {mode: "require", want: plain + "?sslmode=require"},
		"a mode stays a text": {mode: "x&host=y", want: plain + "?sslmode=x%26host%3Dy"},
	} {
		data := e.keys("shop", login, map[string][]byte{keyURI: []byte(tt.uri), keySSLMode: []byte(tt.mode)})
		_, parameters, _ := strings.Cut(tt.want, "?")
		jdbc, libpq := string(data["jdbc-uri"]), string(data["libpq-uri"])
		if string(data[keyURI]) != tt.want || string(data["ca.crt"]) != "ca" ||
			!strings.HasPrefix(libpq, tt.want) || !strings.Contains(libpq, "&tcp_user_timeout=") ||
			!strings.Contains(jdbc, parameters) || strings.Contains(jdbc, "&socketTimeout=") != (tt.want != plain) {
			t.Errorf("%s: got %s", name, data)
		}
		if again := e.keys("shop", login, data); !reflect.DeepEqual(again, data) {
			t.Errorf("%s: the next delivery has %s", name, again)
		}
	}
}

func TestOverride_ReplacesOnlySupersededPasswords(t *testing.T) {
	v := &Vault{entries: map[string]entry{
		"postgres": {Login: credential.Login{Password: "third"}, Version: 2, Replaces: []string{"second", "first"}},
	}}
	for configured, want := range map[string]string{"first": "third", "second": "third", "third": "third", "manual": "manual"} {
		c := config.Default()
		users := &c.PostgreSQL.Authentication
		users.Superuser.Password, users.Rewind.Password = config.NewSecret(configured), config.NewSecret(configured)
		users.Replication = config.User{Username: "replicator", Password: config.NewSecret(configured)}
		v.Override(c)
		if users.Superuser.Password.Reveal() != want || users.Rewind.Password.Reveal() != want ||
			users.Replication.Password.Reveal() != configured || (len(users.Superuser.Replaced) == 2) != (want == "third") {
			t.Errorf("configured %q: the superuser has %q and %d fallbacks", configured, users.Superuser.Password.Reveal(),
				len(users.Superuser.Replaced))
		}
	}
}

func TestMerge_KeepsNewestVersion(t *testing.T) {
	c := config.Default()
	c.Pgha.StateDir = t.TempDir()
	opts := Options{Dynamic: config.DefaultDynamic, WriteFile: func(path string, content []byte, mode os.FileMode) (bool, error) {
		return true, os.WriteFile(path, content, mode)
	}}
	for version, password := range map[int64]string{1: "old", 2: "older", 3: "newest"} {
		v, err := Open(c, opts)
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range []entry{{Login: credential.Login{Password: password}, Version: version}, {Login: credential.Login{Password: "old"}, Version: 1}} {
			if err := v.merge(map[string]entry{"shop": e}); err != nil {
				t.Fatal(err)
			}
		}
	}
	if v, err := Open(c, opts); err != nil || v.all()["shop"].Password != "newest" {
		t.Errorf("got %v, %v", v.all(), err)
	}
}

func TestOpen_DamagedFileIsNotQuoted(t *testing.T) {
	c := config.Default()
	c.Pgha.StateDir = t.TempDir()
	if err := os.WriteFile(filepath.Join(c.Pgha.StateDir, vaultFile), []byte(`{"shop": {"version": 12345678901234567890123}}`), 0o600); err != nil {
		t.Fatal(err)
	}
	if v, err := Open(c, Options{}); err == nil || strings.Contains(err.Error(), "1234567890123") || len(v.all()) != 0 {
		t.Errorf("got %v, %v", v.all(), err)
	}
}

func TestHashMatches_MD5(t *testing.T) {
	const hash = "md53175bce1d3201d16594cebf9d7eb3f9d" // role postgres, password postgres
	if !hashMatches(hash, "postgres", "postgres") || hashMatches(hash, "postgres", "other") || hashMatches(hash, "other", "postgres") {
		t.Error("the hash must match exactly its role and password")
	}
}

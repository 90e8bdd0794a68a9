package postgres

import (
	"testing"

	"github.com/jackc/pgx/v5"
)

// The server judges the normalization: it writes a verifier, and pgha must derive the same one and log in.
func (n *node) normalizesPasswords(t *testing.T) {
	n.sql("CREATE ROLE prepared LOGIN")
	cfg, err := pgx.ParseConfig(n.dsn())
	if err != nil {
		t.Fatal(err)
	}
	for _, password := range []string{
		"plain", "pässword", "m²-µs-nº", "ｆｕｌｌ", "soft\u00adhyphen", "no\u00a0break", "²😀", "²שלוםa", "ש²ם", "²\ue000",
	} {
		n.sql("ALTER ROLE prepared PASSWORD '" + password + "'")
		verifier := n.sql("SELECT rolpassword FROM pg_authid WHERE rolname = 'prepared'")
		if !verifies(verifier, saslPrep(password)) || !PasswordMatches(verifier, password) {
			t.Errorf("%+q: the server does not normalize it to %+q", password, saslPrep(password))
		}
		cfg.User, cfg.Password = "prepared", password
		conn, err := Connect(t.Context(), cfg)
		if err != nil {
			t.Errorf("%+q: %v", password, err)
			continue
		}
		closeConn(conn)
	}
	cfg.Password = "wrong²"
	if _, err := Connect(t.Context(), cfg); sqlState(err) != codeWrongPassword {
		t.Errorf("the server does not check passwords: %v", err)
	}
}

func TestPasswordMatches_BothNormalizations(t *testing.T) {
	current, err := SCRAMVerifier("m²")
	if err != nil || !verifies(current, "m2") {
		t.Errorf("a new verifier is not that of the normalized password: %v", err)
	}
	former, err := scramVerifier("m²", []byte("salt"), scramRounds)
	if err != nil || !PasswordMatches(former, "m²") || PasswordMatches(former, "m2") {
		t.Errorf("a verifier of v0.1.0 does not match exactly its password: %v", err)
	}
}

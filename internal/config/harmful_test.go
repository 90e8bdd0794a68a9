package config

import (
	"fmt"
	"strings"
	"testing"
)

func TestHarmfulParameters_AreRefused(t *testing.T) {
	for _, c := range []struct {
		name, value string
		harmful     bool
	}{
		{"db_user_namespace", "on", true},
		{"db_user_namespace", "off", false},
		{"include", "/etc/other.conf", true},
		{"include_dir", "conf.d", true},
		{"include_if_exists", "x.conf", true},
		{"pre_auth_delay", "1", true},
		{"pre_auth_delay", "0", false},
		{"wal_retrieve_retry_interval", "2147483647", true},
		{"wal_retrieve_retry_interval", "24d", true},
		{"wal_retrieve_retry_interval", "5s", false},
		{"wal_retrieve_retry_interval", "5000", false},
		{"wal_receiver_timeout", "1", true},
		{"wal_sender_timeout", "500ms", true},
		{"wal_sender_timeout", "0", false},
		{"wal_sender_timeout", "1000", false},
		{"wal_receiver_timeout", "1min", false},
		{"transaction_timeout", "1", true},
		{"transaction_timeout", "1h", false},
	} {
		doc := fmt.Appendf(nil, `{"postgresql": {"parameters": {%q: %q}}}`, c.name, c.value)
		if _, why := Refusal([]byte(`{}`), doc); strings.Contains(why, "postgresql.parameters."+c.name) != c.harmful {
			t.Errorf("%s = %s: refused with %q, want %t", c.name, c.value, why, c.harmful)
		}
		if _, again := Refusal(doc, doc); again != "" {
			t.Errorf("%s = %s already exists: %q", c.name, c.value, again)
		}
		// A harmful value that is in the store or a local file anyway is not applied.
		d, _, err := ParseDynamic(doc)
		if err != nil {
			t.Fatal(err)
		}
		local := &Config{PostgreSQL: PostgreSQL{PostgresOptions: PostgresOptions{Parameters: map[string]string{c.name: c.value}}}}
		for _, e := range []EffectivePostgres{Effective(&Config{}, d), Effective(local, Dynamic{})} {
			if _, has := e.Parameters[c.name]; has == c.harmful {
				t.Errorf("%s = %s: given to the server: %t", c.name, c.value, has)
			}
		}
	}
}

package config

import (
	"strings"
	"testing"
)

func TestUI_Modes(t *testing.T) {
	const file = "scope: c\nname: a\netcd3: {host: 127.0.0.1}\nrestapi: {listen: 127.0.0.1:8008}\n" +
		"postgresql: {data_dir: /data, listen: 127.0.0.1, authentication: {replication: {username: r}}}\npgha:\n"
	for text, want := range map[string]UIMode{"heartbeat_log: true": UIFull, "ui: off": UIOff, "ui: false": UIOff, "ui: Read": UIRead} {
		c, err := Parse("pgha.yml", []byte(file+"  "+text+"\n"), nil)
		if err != nil {
			t.Fatalf("%s: %v", text, err)
		}
		if c.Pgha.UI != want {
			t.Errorf("%s: mode %q, want %q", text, c.Pgha.UI, want)
		}
	}
	// The default is the most permissive mode, so a mistake must not select it.
	for _, text := range []string{"ui: readonly", "ui: {mode: read}"} {
		c, err := Parse("pgha.yml", []byte(file+"  "+text+"\n"), nil)
		if err == nil {
			t.Errorf("%s: accepted as %q, with the mistakes %v", text, c.Pgha.UI, c.Mistakes)
		} else if !strings.Contains(err.Error(), "pgha.ui") || !strings.Contains(err.Error(), "pgha.yml:7") {
			t.Errorf("%s: the error lacks the setting or its line: %v", text, err)
		}
	}
}

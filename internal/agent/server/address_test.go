package server

import (
	"errors"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/config"
)

func TestConnectAddress_MatchesRunningServer(t *testing.T) {
	for _, tc := range []struct {
		name, listen, connect string
		now                   listening
		want                  string
	}{
		{"as configured", "0.0.0.0:5432", "10.0.0.1:5432", on("5432", "0.0.0.0"), "10.0.0.1:5432"},
		{"no server yet", "0.0.0.0:5432", "10.0.0.1:5432", listening{}, "10.0.0.1:5432"},
		{"new port pending a restart", "0.0.0.0:6432", "10.0.0.1:6432", on("5432", "0.0.0.0"), "10.0.0.1:5432"},
		{"a forwarded port", "0.0.0.0:6432", "db.example.org:15432", on("5432", "*"), "db.example.org:15432"},
		{"new address pending a restart", "10.0.0.9:5432", "10.0.0.9:5432", on("5432", "10.0.0.1"), "10.0.0.1:5432"},
		{"new host name for the same address", "0.0.0.0:5432", "new.example.org:5432", on("5432", "0.0.0.0"), "new.example.org:5432"},
		{"one of several", "10.0.0.1,127.0.0.1:5432", "10.0.0.1:5432", on("5432", "127.0.0.1", "10.0.0.1"), "10.0.0.1:5432"},
		{"started outside pgha, only the first address known", "127.0.0.1,10.0.0.1:5432", "10.0.0.1:5432", on("5432", "127.0.0.1"), "10.0.0.1:5432"},
		{"the first of several is removed", "10.0.0.1:5432", "10.0.0.1:5432", on("5432", "127.0.0.1", "10.0.0.1"), "10.0.0.1:5432"},
		{"the second of several changes", "127.0.0.1,10.0.0.2:5432", "10.0.0.2:5432", on("5432", "127.0.0.1", "10.0.0.1"), "10.0.0.1:5432"},
		{"IPv6", "[::1]:6432", "[::1]:6432", on("5432", "::1"), "[::1]:5432"},
	} {
		if got := connectAddress(config.PostgreSQL{Listen: tc.listen, ConnectAddress: tc.connect}, tc.now); got != tc.want {
			t.Errorf("%s: %s, want %s", tc.name, got, tc.want)
		}
	}
}

func on(port string, hosts ...string) listening {
	return listening{postmaster: 1, hosts: hosts, port: port}
}

func TestReload_KeepsPublishedAddressUntilRestart(t *testing.T) {
	f := newFacts()
	file := &config.Config{PostgreSQL: config.PostgreSQL{Listen: "10.0.0.1:5432", ConnectAddress: "10.0.0.1:5432"}}
	f.SetConfig(file, config.DefaultDynamic())
	f.listens = on("5432", "10.0.0.1")
	for _, step := range []struct{ listen, connect, want string }{
		{"10.0.0.1:5432", "old.example.org:5432", "old.example.org:5432"},
		{"0.0.0.0:5432", "10.0.0.2:5432", "old.example.org:5432"},
		{"10.0.0.2:6432", "new.example.org:16432", "old.example.org:5432"},
		{"10.0.0.1:5432", "10.0.0.1:5432", "10.0.0.1:5432"},
	} {
		file = &config.Config{PostgreSQL: config.PostgreSQL{Listen: step.listen, ConnectAddress: step.connect}}
		f.Reload(file)
		if got := f.ServerURL(); got != "postgres://"+step.want+"/" {
			t.Errorf("%+v: got %s", step, got)
		}
	}
}

// Debian and Ubuntu map the host name to 127.0.1.1, so a cluster configured by names would never get a replica.
func TestLoopbackOnly_ReportsHostName(t *testing.T) {
	lookup := func(host string) ([]string, error) {
		at, known := map[string][]string{"pg1": {"127.0.1.1"}, "db.example.org": {"10.0.0.1"}, "localhost": {"127.0.0.1", "::1"}}[host]
		if !known {
			return nil, errors.New("no such host")
		}
		return at, nil
	}
	for listen, want := range map[string]int{
		"pg1": 2, "localhost,pg1": 2, "pg1,10.0.0.1": 0, "localhost": 0, "127.0.1.1": 0, "*": 0, "0.0.0.0": 0, "db.example.org": 0, "nowhere": 0, "[::1]": 0,
	} {
		rest := listen[strings.Index(listen, ",")+1:]
		got := loopbackOnly(config.PostgreSQL{Listen: listen + ":5432"}, config.RestAPI{Listen: rest + ":8008"}, lookup)
		if len(got) != want || want > 0 && !strings.Contains(got[0].String(), "postgresql.listen: pg1 is 127.0.1.1") {
			t.Errorf("%s: %q", listen, got)
		}
	}
}

// PostgreSQL starts if it can bind any one of its addresses.
func TestMissingListeners_ReportsAddress(t *testing.T) {
	dial := func(address string) error {
		if address == "10.0.0.2:5432" {
			return errors.New("connection refused")
		}
		return nil
	}
	for listen, want := range map[string]int{"127.0.0.1,10.0.0.2": 1, "127.0.0.1,10.0.0.1": 0, "10.0.0.2": 0, "0.0.0.0,::": 0, "localhost,db2": 0} {
		if got := missingListeners(config.PostgreSQL{Listen: listen + ":5432"}, dial); len(got) != want || want > 0 && !strings.Contains(got[0].String(), "10.0.0.2") {
			t.Errorf("%s: %q", listen, got)
		}
	}
}

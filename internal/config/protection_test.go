package config

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func protectionFile(rest, more string) []byte {
	return fmt.Appendf(nil, "scope: s\nname: a\netcd3: {host: 'e:2379'}\nrestapi: {listen: '10.0.0.1:8008', %s}\n"+
		"postgresql:\n  data_dir: /d\n  listen: 10.0.0.1:5432\n%s\n", rest, more)
}

func TestBrokenProtection_NamesMistake(t *testing.T) {
	for _, c := range []struct {
		rest, more, env, want string
		mistake               bool
	}{
		{rest: "authentication: {username: u, password: p}"},
		{rest: "colour: red", mistake: true},
		{rest: "server_tokens: many", mistake: true},
		{more: "  authentication: {replication: {username: r, password: change-me}}", mistake: true},
		{rest: "authentification: {username: u, password: p}", want: "restapi.authentification"},
		{rest: "authentication: {user: u, pass: p}", want: "restapi.authentication.user"},
		{rest: "username: u, password: p", want: "restapi.username"},
		{rest: "auth: no-colon", want: "restapi.auth"},
		{rest: "alowlist: [10.0.0.1]", want: "restapi.alowlist"},
		{rest: "whitelist: [10.0.0.1]", want: "restapi.whitelist"},
		{rest: "verify-clients: required", want: "restapi.verify-clients"},
		{rest: "authentication: {username: u, password: change-me}", want: "restapi.authentication.password"},
		{rest: "auth: 'u:${PASSWORD}'", want: "restapi.authentication.password"},
		{more: "authentication: {username: u, password: p}", want: "authentication"},
		{more: "allowlist: [10.0.0.1]", want: "allowlist"},
		{more: "rest_api: {authentication: {username: u, password: p}}", want: "rest_api"},
		{env: "PATRONI_RESTAPI_ALLOW_LIST=10.0.0.1", want: "PATRONI_RESTAPI_ALLOW_LIST"},
	} {
		cfg, err := Parse("test.yml", protectionFile(c.rest, c.more), []string{c.env, "PGHA_REPLICATION_USERNAME=r"})
		if err != nil {
			t.Errorf("%+v: %v", c, err)
			continue
		}
		announced := strings.Contains(cfg.Mistakes.Error(), lockNotice)
		if got := cfg.BrokenProtection(); got != c.want || announced != (c.want != "") || c.mistake && len(cfg.Mistakes) == 0 {
			t.Errorf("%+v: got %q with the mistakes %q", c, got, cfg.Mistakes)
		}
	}
}

func TestOutput_HidesSecrets(t *testing.T) {
	for _, c := range [][2]string{
		{"auth: 'u:hunter2'", ""},
		{"auth: hunter2", ""},
		{"authentication: {username: u, password:hunter2}", ""},
		{"authentication: 'password:hunter2'", ""},
		{"authentication: {username: u, password: *hunter2}", ""},
		{"authentication: {username: u, passwd: hunter2}", ""},
		{"", "  authentication:\n    superuser:\n      password:hunter2"},
		{"", "  pg_hba: ['host all u ::1/128 ldap ldapserver=x ldapbindpasswd=hunter2']"},
		{"", `  pg_hba: ['host all u ::1/128 radius radiusservers=x radiussecrets="a hunter2"']`},
		{"", "  recovery_conf: {restore_command: 'AWS_SECRET_ACCESS_KEY=hunter2 fetch %f %p'}"},
		{"", "  parameters: {x.conninfo: 'host=h password=hunter2'}"},
		{"", "ctl: {urls: ['https://u:hunter2@h']}"},
	} {
		path := filepath.Join(t.TempDir(), "test.yml")
		if err := os.WriteFile(path, protectionFile(c[0], c[1]), 0o600); err != nil {
			t.Fatal(err)
		}
		printed, printErr := Print(path, nil)
		cfg, err := Load(path, []string{"PGHA_REPLICATION_USERNAME=r"})
		output := fmt.Sprint(string(printed), printErr, err)
		if err == nil {
			output += fmt.Sprint(cfg.Mistakes, cfg.Warnings, cfg.Ignored, cfg.BrokenProtection())
		}
		if strings.Contains(output, "hunter2") {
			t.Errorf("%q shows the secret:\n%s", c, output)
		}
	}
}

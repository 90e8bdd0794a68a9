package security

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
)

func TestProblems_ReportOpenInterfaces(t *testing.T) {
	const (
		password = "authentication: {username: u, password: p}"
		user     = "etcd3: {host: '10.0.0.1:2379', username: u, password: p}"
		embedded = "etcd: {enabled: true, data_dir: /e, listen_client: '127.0.0.1:2379', listen_peer: '10.0.0.1:2380'}"
		secret   = "password: p"
	)
	for _, c := range []struct{ listen, rest, store, replication, want string }{
		{"10.0.0.1", "", "etcd3: {host: '10.0.0.1:2379'}", secret, "[rest_api_open warning etcd_open warning]"},
		{"127.0.0.1", "", "etcd3: {host: 'localhost:2379'}", secret, "[rest_api_open info etcd_open info]"},
		{"10.0.0.1", password, user, secret, "[]"},
		{"10.0.0.1", password, user, "", "[]"},
		{"10.0.0.1", "", "pgha: {tls: {secret_file: /s}, " + embedded + "}", secret, "[]"},
		{
			"10.0.0.1", "", "pgha: {tls: {secret_file: /s, mode: permissive}, " + embedded + "}", secret,
			"[rest_api_open warning etcd_open warning]",
		},
		{"10.0.0.1", password, user, "sslcrl: /missing.crl", "[revocation_list_missing warning]"},
		{"10.0.0.1", "verify_client: required", user, secret, "[rest_api_open warning]"}, // no effect without TLS
		{"10.0.0.1", "allowlist_include_members: true", user, secret, "[]"},
		{"10.0.0.1", "allowlist_include_members: true", user, "", "[rest_api_open warning]"},
		{"10.0.0.1", password, "etcd3: {hosts: '127.0.0.1:2379,10.0.0.2:2379'}", secret, "[etcd_open warning]"},
		{"10.0.0.1", password, "pgha: {" + embedded + "}", secret, "[etcd_open warning]"},
	} {
		text := fmt.Sprintf("scope: s\nname: a\nrestapi: {listen: '%s:8008', %s}\n%s\npostgresql: {data_dir: /d, "+
			"listen: '10.0.0.1:5432', authentication: {replication: {username: r, %s}}}", c.listen, c.rest, c.store, c.replication)
		cfg, err := config.Parse("test.yml", []byte(text), nil)
		if err != nil {
			t.Fatalf("%s\n%v", text, err)
		}
		var got []string
		for _, p := range Exposures(cfg) {
			got = append(got, string(p.Code), string(p.Severity))
		}
		if fmt.Sprint(got) != c.want {
			t.Errorf("%s\ngot %v, want %s", text, got, c.want)
		}
	}
}

func TestChecker_ReportsOnlyRejections(t *testing.T) {
	c := credentialChecker{
		Members: func() []election.Member {
			return []election.Member{{APIURL: "http://same:1/patroni"}, {APIURL: "http://other:1/patroni"}, {APIURL: "http://down:1"}}
		},
		Rejects: func(_ context.Context, to client.Target) (bool, error) {
			if strings.Contains(to.APIURL, "down") {
				return false, errors.New("connection refused")
			}
			return strings.Contains(to.APIURL, "other"), nil
		},
	}
	if got := c.rejections(t.Context()); len(got) != 1 || !strings.HasSuffix(got[0].Summary, " at other:1") {
		t.Errorf("got %v", got)
	}
}

package agentcmd

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs/etcd"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/internal/restapi"
)

// A setting that causes only a validation warning must not prevent the agent from starting.
func TestRestOptions_VerifyClientWithoutTLS(t *testing.T) {
	c := config.Default()
	c.RestAPI.Listen, c.RestAPI.VerifyClient = "127.0.0.1:0", config.VerifyClientRequired
	if _, err := restapi.New(restOptions(c, nil, nil), nil, prometheus.NewRegistry(), zap.NewNop()); err != nil {
		t.Error(err)
	}
}

func TestEtcdProblems_ReportsFailedServers(t *testing.T) {
	full := []string{"memberID:5535005798533173728 alarm:NOSPACE "}
	gone := errors.New("connection refused")
	for _, c := range []struct {
		name    string
		servers []etcd.EndpointStatus
		want    []string
	}{
		{"healthy", []etcd.EndpointStatus{{Endpoint: "a"}, {Endpoint: "b"}}, nil},
		{"all report NOSPACE", []etcd.EndpointStatus{{Endpoint: "a", Problems: full}, {Endpoint: "b", Problems: full}}, []string{"how-to/troubleshooting.md"}},
		{"other error", []etcd.EndpointStatus{{Endpoint: "a", Problems: []string{"etcdserver: no leader"}}}, []string{"etcd at a reports: etcdserver: no leader"}},
		{"one is unreachable", []etcd.EndpointStatus{{Endpoint: "a"}, {Endpoint: "b", Err: gone}}, []string{"etcd at b does not respond"}},
		{"all are unreachable, which the agent reports separately", []etcd.EndpointStatus{{Endpoint: "a", Err: gone}, {Endpoint: "b", Err: gone}}, nil},
	} {
		got := problem.Strings(etcdProblems(c.servers))
		if len(got) != len(c.want) {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
			continue
		}
		for i, w := range c.want {
			if !strings.Contains(got[i], w) {
				t.Errorf("%s: got %q, want %q", c.name, got, c.want)
			}
		}
	}
}

// An unsupported version must be reported before the operator stops the current cluster manager.
func TestRequirePrograms_RejectsOldVersion(t *testing.T) {
	bin := t.TempDir()
	c := config.Default()
	c.PostgreSQL.BinDir, c.PostgreSQL.BinName.Postgres = bin, "postgres"
	for version, refused := range map[string]bool{"12.9": true, "13.22 (Debian)": true, "14.1": false} {
		script := "#!/bin/sh\necho 'postgres (PostgreSQL) " + version + "'\n"
		if err := pgtest.WriteProgram(filepath.Join(bin, "postgres"), []byte(script)); err != nil {
			t.Fatal(err)
		}
		if err := requirePrograms(c); errors.As(err, new(tooOldError)) != refused || !refused && err != nil {
			t.Errorf("%s: %v", version, err)
		}
	}
}

func TestEtcdLogin_DoesNotBlockOnHungDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := make(chan string, 1)
		login := etcdLogin(func() (*config.Config, error) { return &config.Config{Etcd3: config.Etcd3{Username: <-disk}}, nil })
		wants := func(want string) {
			t.Helper()
			if got, _, ok := login(); got != want || ok != (want != "") {
				t.Errorf("got %q, %t, want %q", got, ok, want)
			}
		}
		wants("")
		disk <- "first"
		synctest.Wait()
		wants("first") // the disk hangs again
		disk <- "second"
		synctest.Wait()
		disk <- "third"
		wants("third")
	})
}

func TestReloadedOptions_KeepsNamesUnlessFound(t *testing.T) {
	named := func(dir, name string) postgres.Options {
		return postgres.Options{BinDir: dir, BinNames: map[string]string{"postgres": name}}
	}
	for _, c := range []struct {
		read    postgres.Options
		missing error
		want    string
		wantErr bool
	}{
		{named("/bin", "new"), nil, "new", false},
		{named("/bin", "typo"), os.ErrNotExist, "old", true},
		{named("/opt", "new"), nil, "old", true},
		{named("", "old"), os.ErrNotExist, "old", false}, // packages are being upgraded
	} {
		if got, err := reloadedOptions(named("/bin", "old"), c.read, c.missing); got.BinNames["postgres"] != c.want || (err != nil) != c.wantErr {
			t.Errorf("%+v: got %v, %v", c, got.BinNames, err)
		}
	}
}

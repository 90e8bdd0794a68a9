// Package generated reports the files from pgha-agent init that no longer match the settings.
package generated

import (
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/storedformat"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/hostfile"
)

// The codes of the problems that this package reports.
const (
	FileOutdated    problem.Code = "generated_file_outdated"
	HostFileDamaged problem.Code = "host_file_damaged"
)

// Codes describes the problems of this package.
func Codes() problem.Catalog {
	return problem.Catalog{{
		Code: FileOutdated, Severity: problem.Warning, Title: "a file from init does not match the settings",
		Explanation: "The member's address, `pgha.vip` or `pgha.dns_name` has changed since `pgha-agent init` wrote " +
			"the poolers' certificate or keepalived's configuration. The agent lacks the privileges to replace them.",
		Action: "Run the command in the problem as root on that host.",
	}, {
		Code: HostFileDamaged, Severity: problem.Warning, Title: "the description of the host is damaged or missing",
		Explanation: "The agent cannot read `/etc/pgha/host.json`. The commands `init`, `recover` and `rotate-token` " +
			"need that file. The running services do not.",
		Action: "Run `pgha-agent init --token -` as root on that host, which rebuilds the file. `pgha-agent init` on " +
			"another host prints the token.",
	}}
}

// Register adds the periodic check, if init has set up this host.
func Register(host *feature.Host) {
	path := filepath.Join(filepath.Dir(host.Settings().Config.Pgha.TLS.SecretFile), hostfile.Name)
	_, err := os.Stat(path)
	text, _ := fsutil.ReadSmall(filepath.Join(filepath.Dir(path), "pgha.yml"), fsutil.SmallFileMax) // it may not exist
	if err != nil && !hostfile.ByInit(text) {
		return
	}
	checkFiles := func(_ context.Context, env feature.Env) error {
		s := env.Settings()
		env.Problems.Set("files", check(path, s.Config, s.Dynamic.Clients)...)
		return nil
	}
	host.AddService(feature.Service{
		Name: "check the files from init", Run: feature.Repeat(5*time.Second, feature.DefaultTimeout, checkFiles),
	})
}

// check returns the problems of the host.json at path.
func check(path string, c *config.Config, clients config.Clients) []problem.Problem {
	h, err := read(path)
	if errors.As(err, new(*storedformat.Error)) { // it is intact, but this version cannot compare it
		return nil
	}
	if err != nil {
		return []problem.Problem{Codes().New(HostFileDamaged, "could not read %s: %v", path, err).
			WithRemedy("to rebuild it, run on %s: pgha-agent init --token -", c.Name)}
	}
	return problems(h, c, clients)
}

func read(path string) (*hostfile.Host, error) {
	text, err := fsutil.ReadSmall(path, fsutil.SmallFileMax)
	if err != nil {
		return nil, err
	}
	h, err := hostfile.Decode(path, text)
	if err == nil && h.Name == "" {
		return nil, errors.New("it lacks the member's name")
	}
	return h, err
}

// problems returns at most one problem, because one run of init replaces all files.
func problems(h *hostfile.Host, c *config.Config, clients config.Clients) []problem.Problem {
	address, _, _ := net.SplitHostPort(c.PostgreSQL.ConnectAddress) // the configuration is valid
	missing := slices.DeleteFunc(append(clients.Names(), address), func(name string) bool {
		return slices.Contains(h.PoolerNames, name)
	})
	switch {
	case clients.VIP != "" && clients.VIP != h.VIP:
		return []problem.Problem{Codes().New(FileOutdated, "keepalived is not configured for pgha.vip %s", clients.VIP).
			WithEffect("%s cannot hold that address", c.Name).
			WithRemedy("run on %s: pgha-agent init --vip %s", c.Name, clients.VIP)}
	case len(h.PoolerNames) > 0 && c.Pgha.Poolers.OnMembers && len(missing) > 0:
		return []problem.Problem{Codes().New(FileOutdated, "the poolers' certificate lacks %s", strings.Join(missing, ", ")).
			WithEffect("clients with sslmode=verify-full cannot use the poolers of %s at that address", c.Name).
			WithRemedy("run on %s: pgha-agent init --pooler", c.Name)}
	}
	return nil
}

// Package generated reports the files from pgha-agent init that no longer match the settings.
package generated

import (
	"context"
	"encoding/json"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature"
)

const (
	// HostFile is the file beside the cluster secret in which init describes the host.
	HostFile = "host.json"
	// HostFileCopy has the same content, and replaces a damaged or missing HostFile.
	HostFileCopy = HostFile + ".copy"
)

// inputs is the part of HostFile that can differ from the cluster's settings.
type inputs struct {
	VIP         string   `json:"vip,omitempty"`          // in keepalived's configuration
	PoolerNames []string `json:"pooler_names,omitempty"` // in the poolers' certificate; empty without poolers
}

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
			"use `host.json.copy` instead, and fail if that is lost too.",
		Action: "Run `pgha-agent init` as root on that host. If both files are lost, replace the host.",
	}}
}

// Register adds the periodic check, if init has set up this host.
func Register(host *feature.Host) {
	path := filepath.Join(filepath.Dir(host.Settings().Config.Pgha.TLS.SecretFile), HostFile)
	_, err := os.Stat(path)
	if _, copyErr := os.Stat(filepath.Join(filepath.Dir(path), HostFileCopy)); err != nil && copyErr != nil {
		return
	}
	host.AddTask(feature.Task{
		Name: "check the files from init", Interval: 5 * time.Second,
		Run: func(_ context.Context, env feature.Env) error {
			s := env.Settings()
			env.Problems.Set("files", check(path, s.Config, s.Dynamic.Clients)...)
			return nil
		},
	})
}

// check returns the problems of the HostFile at path.
func check(path string, c *config.Config, clients config.Clients) []problem.Problem {
	in, err := read(path)
	if err != nil {
		return []problem.Problem{Codes().New(HostFileDamaged, "could not read %s: %v", path, err).
			WithRemedy("run on %s: pgha-agent init", c.Name)}
	}
	return in.problems(c, clients)
}

func read(path string) (in inputs, _ error) {
	text, err := fsutil.ReadSmall(path, fsutil.SmallFileMax)
	if err == nil {
		err = json.Unmarshal(text, &in)
	}
	return in, err
}

// problems returns at most one problem, because one run of init replaces all files.
func (in inputs) problems(c *config.Config, clients config.Clients) []problem.Problem {
	address, _, _ := net.SplitHostPort(c.PostgreSQL.ConnectAddress) // the configuration is valid
	missing := slices.DeleteFunc(append(clients.Names(), address), func(name string) bool {
		return slices.Contains(in.PoolerNames, name)
	})
	switch {
	case clients.VIP != "" && clients.VIP != in.VIP:
		return []problem.Problem{Codes().New(FileOutdated, "keepalived is not configured for pgha.vip %s", clients.VIP).
			WithEffect("%s cannot hold that address", c.Name).
			WithRemedy("run on %s: pgha-agent init --vip %s", c.Name, clients.VIP)}
	case len(in.PoolerNames) > 0 && c.Pgha.Poolers.OnMembers && len(missing) > 0:
		return []problem.Problem{Codes().New(FileOutdated, "the poolers' certificate lacks %s", strings.Join(missing, ", ")).
			WithEffect("clients with sslmode=verify-full cannot use the poolers of %s at that address", c.Name).
			WithRemedy("run on %s: pgha-agent init --pooler", c.Name)}
	}
	return nil
}

// Package generated reports the files from pgha-agent init that no longer match the settings.
package generated

import (
	"context"
	"encoding/json"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature"
)

// HostFile is the file beside the cluster secret in which init describes the host.
const HostFile = "host.json"

// inputs is the part of HostFile that can differ from the cluster's settings.
type inputs struct {
	VIP         string   `json:"vip,omitempty"`          // in keepalived's configuration
	PoolerNames []string `json:"pooler_names,omitempty"` // in the poolers' certificate; empty without poolers
}

// FileOutdated is the code of the problem that this package reports.
const FileOutdated problem.Code = "generated_file_outdated"

// Codes describes the problems of this package.
func Codes() problem.Catalog {
	return problem.Catalog{{
		Code: FileOutdated, Severity: problem.Warning, Title: "a file from init does not match the settings",
		Explanation: "The member's address, `pgha.vip` or `pgha.dns_name` has changed since `pgha-agent init` wrote " +
			"the poolers' certificate or keepalived's configuration. The agent lacks the privileges to replace them.",
		Action: "Run the command in the problem as root on that host.",
	}}
}

// Register adds the periodic check, if init has set up this host.
func Register(host *feature.Host) {
	path := filepath.Join(filepath.Dir(host.Settings().Config.Pgha.TLS.SecretFile), HostFile)
	if _, err := read(path); err != nil {
		return
	}
	host.AddTask(feature.Task{
		Name: "check the files from init", Interval: 5 * time.Second,
		Run: func(_ context.Context, env feature.Env) error {
			in, err := read(path)
			if s := env.Settings(); err == nil {
				env.Problems.Set("files", in.problems(s.Config, s.Dynamic.Clients)...)
			}
			return err
		},
	})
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

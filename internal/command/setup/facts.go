package setup

import (
	"context"
	"path/filepath"
	"strings"

	"github.com/pgha/pgha/internal/command/hostdir"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/hostfile"
)

// facts is all that a transition function may know besides the old host and the flags. Its functions observe what
// depends on a token, and change nothing.
type facts struct {
	machine machine
	// member is nil on a new host.
	member *memberFacts
	// server is the server to adopt, or nil.
	server *serverToAdopt
	// appPassword is the initial password of the role app. Only the host that has created the cluster has it.
	appPassword string

	// cluster queries the running cluster through the Hosts and Members of h. It reads the settings only if requested.
	cluster func(ctx context.Context, h *hostfile.Host, withSettings bool) (clusterFacts, error)
	// source inspects the primary among the given hosts of the cluster of h.
	source func(ctx context.Context, h *hostfile.Host, hosts []string) (sourceFacts, error)
	// restorePoint searches a repository. cluster may be empty if the repository has only one.
	restorePoint func(ctx context.Context, r repository, cluster string, to config.RecoveryTarget) (restorePoint, error)
}

// observe returns the facts for a run of init, and reads the options that the command line left open into o. old is nil
// on a new host.
func observe(ctx context.Context, old *hostfile.Host, o *Options, console Console) (f facts, err error) {
	f.cluster = observeCluster
	f.source = observeSource
	f.restorePoint = observeRepository
	f.appPassword = readAppPassword(o.Config)
	if f.machine, err = inspectMachine(); err != nil {
		return f, err
	}
	if requestsAdoption(old, *o) {
		if f.server, err = observeServer(ctx, old, *o); err != nil {
			return f, err
		}
	}
	if old == nil || o.Token == "-" {
		if err := complete(ctx, o, f.machine, console); err != nil {
			return f, err
		}
	}
	if old != nil {
		f.member, err = observeRunningMember(ctx, old, f.machine)
	}
	return f, err
}

// appPasswordFile is beside the configuration file.
const appPasswordFile = "app.password"

func readAppPassword(configFile string) string {
	text, _ := hostdir.ReadOwnFile(filepath.Join(filepath.Dir(configFile), appPasswordFile)) // most hosts lack it
	return strings.TrimSpace(string(text))
}

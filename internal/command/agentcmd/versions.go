package agentcmd

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/versions"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/etcd"
	"github.com/pgha/pgha/internal/feature/pooler"
	"github.com/pgha/pgha/internal/feature/versioncheck"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// remoteVersionTimeout is how long --validate-config waits for etcd and the poolers.
const remoteVersionTimeout = 2 * time.Second

// etcdVersionProblems returns a problem for each server with an unsupported version.
func etcdVersionProblems(servers []etcd.EndpointStatus) []problem.Problem {
	var found []versions.Found
	for _, s := range servers {
		found = append(found, versions.Found{Program: versions.Etcd, Version: s.Version, At: s.Endpoint})
	}
	slices.SortFunc(found, func(a, b versions.Found) int { return strings.Compare(a.At, b.At) })
	return versions.Check(found...)
}

// validateVersions returns the version problems for --validate-config. It skips etcd and poolers that do not respond,
// because a file is often validated before they run.
func validateVersions(ctx context.Context, c *config.Config) []problem.Problem {
	remote, cancel := context.WithTimeout(ctx, remoteVersionTimeout)
	defer cancel()
	var poolers []pooler.Status
	var wg sync.WaitGroup
	wg.Go(func() {
		settings := func() config.Poolers { return c.Pgha.Poolers }
		poolers = pooler.NewManager(pooler.Options{Settings: settings, Log: zap.NewNop()}).Status(remote)
	})
	problems, stored := inspectEtcd(remote, c)
	wg.Wait()
	problems = append(problems, slices.DeleteFunc(pooler.Problems(poolers), func(p problem.Problem) bool {
		return p.Code != problem.UnsupportedVersion
	})...)

	if stored == nil {
		stored, _ = c.InitialDynamic() // validated by Load
	}
	dynamic, _, _ := config.ParseDynamic(stored) // pghactl list reports an invalid one
	var cache proc.VersionCache
	server := cache.Output(ctx, serverBinary(c), "--version")
	return append(versions.Check(versioncheck.Local(ctx, &cache, server, config.Effective(c, dynamic))...), problems...)
}

// inspectEtcd returns the version problems of etcd and of the Patroni members, and the dynamic configuration or nil.
// Patroni cannot share another kind of store with pgha.
func inspectEtcd(ctx context.Context, c *config.Config) (problems []problem.Problem, dynamic []byte) {
	identity, err := c.Identity()
	if s := c.Store(); err != nil || s.Kubernetes != nil || s.ZooKeeper != nil {
		return nil, nil
	}
	store, err := openStore(c, identity, zap.NewNop(), nil)
	if err != nil {
		return nil, nil
	}
	defer func() { _ = store.Close() }() // nothing was written

	var snapshot dcs.Snapshot
	var wg sync.WaitGroup
	wg.Go(func() { snapshot, _ = store.Load(ctx) }) // empty after a failure
	if s, ok := store.(*etcd.Store); ok {
		problems = etcdVersionProblems(s.Admin().Status(ctx))
	}
	wg.Wait()
	for _, p := range cluster.PatroniVersionProblems(dcs.Decode(snapshot).Members) {
		p.Summary = "member " + p.Member + ": " + p.Summary
		problems = append(problems, p.Problem)
	}
	kv, _ := snapshot.Get(dcs.KeyConfig)
	return problems, kv.Value
}

// tooOldError reports a program that is too old.
type tooOldError string

func (e tooOldError) Error() string { return string(e) }

// rejectOld returns an error for the programs that are too old, and passes the other problems to warn.
func rejectOld(problems []problem.Problem, warn func(problem.Problem)) (err error) {
	for _, p := range problems {
		if p.Severity == problem.Critical {
			err = errors.Join(err, errhint.With(tooOldError(p.Summary), "%s", p.Remedy))
		} else {
			warn(p)
		}
	}
	return err
}

// logVersion returns a function that logs a version problem, for the commands that have no list of problems.
func logVersion(log *zap.Logger) func(problem.Problem) {
	return func(p problem.Problem) {
		log.Warn("unsupported program version", zap.String("problem", p.Summary), zap.String("remedy", p.Remedy))
	}
}

package kube

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/postgres/datadir"
)

// fileCheckInterval is how often mounted files are checked. Kubernetes itself takes up to a minute to update them.
const fileCheckInterval = 5 * time.Second

// reloadService returns a service that reloads the configuration when its file or a certificate has changed.
// Kubernetes does not signal the agent when it updates a volume.
func reloadService(agent Agent, path string, started *config.Config) feature.Service {
	last := fileVersions(path, started)
	run := func(_ context.Context, env feature.Env) error {
		now := fileVersions(path, env.Settings().Config)
		if now == last {
			return nil
		}
		last = now
		env.Log.Info("configuration or certificate file changed; reloading")
		return agent.ReloadNow()
	}
	return feature.Service{
		Name: "reload changed files", Run: feature.Repeat(fileCheckInterval, 30*time.Second, run),
	}
}

// fileVersions returns a string that changes whenever one of the files changes.
func fileVersions(path string, c *config.Config) string {
	server := c.PostgreSQL.Parameters
	var all strings.Builder
	for _, f := range []string{
		path, c.Pgha.Declaration, c.RestAPI.CertFile, c.RestAPI.KeyFile, c.RestAPI.CAFile,
		server["ssl_cert_file"], server["ssl_key_file"], server["ssl_ca_file"],
	} {
		if st, err := os.Stat(f); err == nil {
			fmt.Fprintln(&all, f, st.ModTime().UnixNano(), st.Size())
		}
	}
	return all.String()
}

// walGrowthService returns a service that reloads the configuration when the file system of pg_wal has grown, because
// pgha.tune derives max_wal_size from its size.
func walGrowthService(agent Agent) feature.Service {
	var last int64
	run := func(_ context.Context, env feature.Env) error {
		size, _, _ := datadir.VolumeSpace(env.Postgres.Data.Path("pg_wal")) // zero while there is no data directory
		last = cmp.Or(last, size)
		// The size of a ZFS or Btrfs volume varies slightly.
		if size <= last+last/100 {
			return nil
		}
		last = size
		env.Log.Info("the file system of pg_wal has grown; reloading", zap.Int64("size_bytes", size))
		return agent.ReloadNow()
	}
	return feature.Service{
		Name: "reload after volume growth", Run: feature.Repeat(volumeInterval, feature.DefaultTimeout, run),
	}
}

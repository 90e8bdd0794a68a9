// Package consensus opens the consensus store that a configuration specifies.
package consensus

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/document"
	"github.com/pgha/pgha/internal/dcs/etcd"
)

// Options holds the settings that do not come from the configuration file. The zero value suits a short-lived program.
type Options struct {
	// Member is set by agents. They discover etcd members that the configuration does not list (row D-15), and in the
	// other stores they end expired leases.
	Member bool
	// DataDir is the member's data directory, or "".
	DataDir string
	// ClusterID is the ID of the store that was last used, or zero if it is unknown.
	ClusterID uint64
	// Installation is the setting pgha.installation.
	Installation string
	// Login may be nil.
	Login etcd.Login
	// Identity secures the connections to the embedded etcd. It is nil unless config.Config.StoreUsesTLS.
	Identity *pki.Identity
	Log      *zap.Logger
}

func (o Options) origin() document.Origin {
	if o.ClusterID != 0 {
		return document.UsedBefore
	}
	if _, err := os.Stat(filepath.Join(o.DataDir, "PG_VERSION")); err == nil && o.DataDir != "" {
		return document.Adopted
	}
	return document.NoData
}

// Open returns a client for the keys of one cluster. namespace has no trailing slash. The client connects on first use.
// An error begins with the name of the section that is invalid.
func Open(s config.Store, namespace, scope string, o Options) (_ dcs.Store, err error) {
	base := strings.TrimSuffix(namespace+"/"+scope, "/")
	var transport document.WatchTransport
	switch {
	case s.Kubernetes != nil:
		transport, err = openKubernetes(s.Kubernetes, scope)
	case s.ZooKeeper != nil:
		transport, err = openZooKeeper(s.ZooKeeper, base)
	default:
		store, err := openEtcd(s.Etcd3, base, o)
		if err != nil {
			return nil, fmt.Errorf("etcd3: %w", err)
		}
		return store, nil
	}
	if err != nil {
		return nil, err
	}
	return document.Open(document.Options{
		Transport: transport, Member: o.Member, Origin: o.origin(), Installation: o.Installation,
		MinTTL: config.DocumentStoreMinTTL, Log: o.Log,
	}), nil
}

func openEtcd(e config.Etcd3, base string, o Options) (*etcd.Store, error) {
	return etcd.New(etcd.Options{
		Endpoints: e.Endpoints(), Protocol: e.Protocol, DefaultPort: e.Port, SRV: e.SRV, SRVSuffix: e.SRVSuffix,
		Discover: o.Member && !e.UseProxies && e.Proxy == "", Username: e.Username, Password: e.Password.Reveal(),
		Login: o.Login, Identity: o.Identity,
		TLS:      etcd.TLS{CAFile: e.CACert, CertFile: e.Cert, KeyFile: e.Key},
		BasePath: base, Logger: o.Log, ClusterID: o.ClusterID,
	})
}

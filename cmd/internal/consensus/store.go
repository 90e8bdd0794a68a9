// Package consensus opens the consensus store that a configuration names. A second kind of store would be chosen here.
package consensus

import (
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs/etcd"
)

// Options are what the configuration does not say. The zero value is for a program that ends soon.
type Options struct {
	// Discover: servers are looked up that the configuration does not name (row D-15).
	Discover bool
	// ClusterID is that of the store that was last used; zero: not known.
	ClusterID uint64
	// Login may be nil.
	Login etcd.Login
	Log   *zap.Logger
}

// Open makes the client of a cluster's keys, which lie under base. It connects when it is first used.
func Open(e config.Etcd3, base string, o Options) (*etcd.Store, error) {
	return etcd.New(etcd.Options{
		Endpoints: e.Endpoints(), Protocol: e.Protocol, DefaultPort: e.Port, SRV: e.SRV, SRVSuffix: e.SRVSuffix,
		Discover: o.Discover && !e.UseProxies && e.Proxy == "", Username: e.Username, Password: e.Password.Reveal(), Login: o.Login,
		TLS:      etcd.TLS{CAFile: e.CACert, CertFile: e.Cert, KeyFile: e.Key},
		BasePath: base, Logger: o.Log, ClusterID: o.ClusterID,
	})
}

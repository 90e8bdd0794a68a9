// Package consensus opens the consensus store that a configuration specifies. Support for another kind of store would
// be added here.
package consensus

import (
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs/etcd"
	"github.com/pgha/pgha/internal/pki"
)

// Options holds the settings that do not come from the configuration file. The zero value suits a short-lived program.
type Options struct {
	// Discover enables the discovery of etcd members that the configuration does not list (row D-15).
	Discover bool
	// ClusterID is the ID of the etcd cluster that was last used, or zero if it is unknown.
	ClusterID uint64
	// Login may be nil.
	Login etcd.Login
	// Identity secures the connections to the embedded etcd. It is nil unless config.Config.StoreUsesTLS.
	Identity *pki.Identity
	Log      *zap.Logger
}

// Open returns a client for the keys under base. The client connects on first use.
func Open(e config.Etcd3, base string, o Options) (*etcd.Store, error) {
	return etcd.New(etcd.Options{
		Endpoints: e.Endpoints(), Protocol: e.Protocol, DefaultPort: e.Port, SRV: e.SRV, SRVSuffix: e.SRVSuffix,
		Discover: o.Discover && !e.UseProxies && e.Proxy == "", Username: e.Username, Password: e.Password.Reveal(),
		Login: o.Login, Identity: o.Identity,
		TLS:      etcd.TLS{CAFile: e.CACert, CertFile: e.Cert, KeyFile: e.Key},
		BasePath: base, Logger: o.Log, ClusterID: o.ClusterID,
	})
}

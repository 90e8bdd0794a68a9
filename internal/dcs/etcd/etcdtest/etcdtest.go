// Package etcdtest runs the etcd server library with etcd's own defaults. It stands for an external etcd 3.6, which
// Debian does not package. The etcd program starts the same server after it has parsed its flags.
package etcdtest

import (
	"net/url"
	"sync"
	"testing"
	"time"

	"go.etcd.io/etcd/server/v3/embed"
)

// Start starts a cluster of one member in this process, and returns when it serves requests. client and peer are
// host:port. The server runs until stop is called or the test ends.
func Start(t *testing.T, dir, client, peer string) (stop func()) {
	t.Helper()
	cfg := embed.NewConfig()
	cfg.Dir = dir
	cfg.LogLevel = "warn"
	cfg.LogOutputs = []string{dir + ".log"}
	cfg.ListenClientUrls, cfg.ListenPeerUrls = []url.URL{{Scheme: "http", Host: client}},
		[]url.URL{{Scheme: "http", Host: peer}}
	cfg.AdvertiseClientUrls, cfg.AdvertisePeerUrls = cfg.ListenClientUrls, cfg.ListenPeerUrls
	cfg.InitialCluster = cfg.InitialClusterFromName(cfg.Name)
	server, err := embed.StartEtcd(cfg)
	if err != nil {
		t.Fatalf("could not start etcd: %v", err)
	}
	stop = sync.OnceFunc(server.Close)
	t.Cleanup(stop)
	select {
	case <-server.Server.ReadyNotify():
	case <-time.After(time.Minute):
		t.Fatal("timed out waiting for etcd")
	}
	return stop
}

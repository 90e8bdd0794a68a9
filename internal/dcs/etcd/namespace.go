package etcd

import (
	"context"
	"fmt"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pgha/pgha/internal/dcs"
)

// maxNamespaceKeys limits Clusters, because the namespace "/" may also hold the keys of other programs.
const maxNamespaceKeys = 20000

// Clusters returns the keys of every cluster in a namespace, by cluster name. It reads no value of a key outside these
// clusters. The reads are not linearizable, so no decision may depend on the result.
func (a *Admin) Clusters(ctx context.Context, namespace string) (map[string]dcs.Snapshot, error) {
	read := func(prefix string, keysOnly bool) (*pb.RangeResponse, error) {
		return hedge(ctx, a.s, "could not list the clusters", func(
			ctx context.Context, e *endpoint,
		) (*pb.RangeResponse, error) {
			return e.kv.Range(ctx, &pb.RangeRequest{
				Key: []byte(prefix), RangeEnd: prefixEnd(prefix), KeysOnly: keysOnly, Limit: maxNamespaceKeys,
				Serializable: true,
			})
		})
	}
	root := strings.TrimRight(namespace, "/") + "/"
	listing, err := read(root, true)
	if err != nil {
		return nil, err
	}
	clusters := map[string]dcs.Snapshot{}
	for _, entry := range listing.Kvs {
		name, key, _ := strings.Cut(strings.TrimPrefix(string(entry.Key), root), "/")
		if key != dcs.KeyInitialize {
			continue
		}
		resp, err := read(root+name+"/", false)
		if err != nil {
			return clusters, err
		}
		snap := dcs.Snapshot{Revision: resp.Header.Revision, ClusterID: resp.Header.ClusterId}
		for _, kv := range resp.Kvs {
			relative := a.s.keyValue(kv)
			relative.Key = strings.TrimPrefix(string(kv.Key), root+name+"/")
			snap.KVs = append(snap.KVs, relative)
		}
		clusters[name] = snap
	}
	if listing.More {
		return clusters, fmt.Errorf("could not list all clusters: %s has more than %d keys", root, maxNamespaceKeys)
	}
	return clusters, nil
}

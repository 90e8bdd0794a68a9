package etcdserver

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
)

// ErrDataLost means that this member has run before and its data is missing. It must be removed from the cluster and
// added again as a learner, which gives it a new ID.
var ErrDataLost = errors.New("the member's data is lost")

// ErrNotMember means that the responding cluster does not list this member.
var ErrNotMember = errors.New("the cluster does not list this member")

// Timeouts for queries to other members: before a start without data, when a member that is also starting may listen
// without responding, and before a stop.
const (
	queryTimeout = time.Second
	aliveTimeout = 2 * time.Second
)

// peerMember is one entry of the list that every member serves on its peer port.
type peerMember struct {
	ID         uint64   `json:"id"`
	PeerURLs   []string `json:"peerURLs"`
	ClientURLs []string `json:"clientURLs"`
}

// markerPath returns the file that records that this member has joined. It is next to the data directory, so that it
// survives the loss of that directory, though not of the whole disk.
func (c *Config) markerPath() string { return filepath.Clean(c.DataDir) + ".joined" }

// mayStartEmpty refuses a start without data under an identity that was used before.
func (c *Config) mayStartEmpty(ctx context.Context) error {
	members, queried := c.queryPeers(ctx)
	own := c.peerURL()
	i := slices.IndexFunc(members, func(m peerMember) bool { return c.hasPeerAddress(m.PeerURLs) })
	switch {
	case i >= 0 && len(members[i].ClientURLs) > 0: // only the member itself publishes client URLs
		return c.lost(fmt.Sprintf("%x", members[i].ID))
	case i >= 0 && members[i].ID != c.founderID(own):
		// The member was added to a running cluster, regardless of the configuration. If it bootstrapped here, it would
		// never be accepted.
		c.InitialClusterState = embed.ClusterStateFlagExisting
		return nil
	case i >= 0:
		return nil // an initial member that has never started
	case queried:
		return fmt.Errorf("%w: %s is not among its peer addresses; add it as a learner first", ErrNotMember, own)
	}
	if _, err := os.Stat(c.markerPath()); err == nil {
		return c.lost("its id")
	}
	return nil
}

// founderID returns the ID that this member has as an initial member of the configured cluster.
func (c *Config) founderID(own string) uint64 {
	urls, err := types.NewURLs([]string{own})
	if err != nil {
		return 0
	}
	return uint64(membership.NewMember(c.Name, urls, c.InitialClusterToken, nil).ID)
}

func (c *Config) lost(id string) error {
	return fmt.Errorf("%w: %s is empty, but etcd member %q has run before and must not return under the same ID. "+
		"Remove it (etcdctl --endpoints=<a running member> member remove %s), add it as a learner (etcdctl member "+
		"add %s --learner --peer-urls=%s://%s), set initial_cluster_state to existing, and start it again. It then "+
		"becomes a voter automatically",
		ErrDataLost, c.DataDir, c.Name, id, c.Name, c.scheme(), c.AdvertisePeer)
}

// queryPeers returns the member list of the first other member that responds, or false if none does.
func (c *Config) queryPeers(ctx context.Context) ([]peerMember, bool) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	rt := c.peerTransport()
	lists := make(chan []peerMember, len(c.InitialCluster))
	queried := 0
	for name, addr := range c.InitialCluster {
		if name == c.Name {
			continue
		}
		queried++
		go func() { lists <- queryPeer(ctx, rt, c.scheme()+"://"+addr) }()
	}
	for range queried {
		if members := <-lists; len(members) > 0 {
			return members, true
		}
	}
	return nil, false
}

func (c *Config) peerTransport() *http.Transport {
	rt := &http.Transport{DisableKeepAlives: true}
	if c.Identity != nil {
		rt.TLSClientConfig = c.Identity.ClientConfig()
	}
	return rt
}

// queryPeer returns nil if the member does not respond.
func queryPeer(ctx context.Context, rt http.RoundTripper, base string) []peerMember {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, base+"/members", nil)
	if err != nil {
		return nil
	}
	resp, err := rt.RoundTrip(req)
	if err != nil {
		return nil
	}
	defer func() { _ = resp.Body.Close() }() // read-only
	body, err := io.ReadAll(io.LimitReader(resp.Body, 1<<20))
	if err != nil || resp.StatusCode != http.StatusOK {
		return nil
	}
	var members []peerMember
	if json.Unmarshal(body, &members) != nil {
		return nil
	}
	return members
}

// writeMarker records durably that this member has joined.
func (c *Config) writeMarker(clusterID, memberID string) error {
	text := fmt.Sprintf("cluster %s member %s name %s\n", clusterID, memberID, c.Name)
	if old, err := os.ReadFile(c.markerPath()); err == nil && string(old) == text {
		return nil
	}
	f, err := os.OpenFile(c.markerPath(), os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("could not write the membership marker: %w", err)
	}
	_, err = f.WriteString(text)
	err = errors.Join(err, f.Sync(), f.Close())
	if dir, derr := os.Open(filepath.Dir(c.markerPath())); derr == nil {
		err = errors.Join(err, dir.Sync(), dir.Close())
	}
	if err != nil {
		return fmt.Errorf("could not write the membership marker: %w", err)
	}
	return nil
}

// hostsOf formats names for a message.
func hostsOf(names []string) string {
	if len(names) == 0 {
		return "none"
	}
	return strings.Join(names, ", ")
}

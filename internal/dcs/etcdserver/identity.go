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
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/fsutil"
)

// ErrDataLost means that this member has run before, its data is missing, and it has no other member to join.
var ErrDataLost = errors.New("the member's data is lost")

// Timeouts for queries to the peer port and to the client port of another member.
const (
	queryTimeout = time.Second
	aliveTimeout = 2 * time.Second
)

// peerMember is one entry of the list that every member serves on its peer port.
type peerMember struct {
	PeerURLs   []string `json:"peerURLs"`
	ClientURLs []string `json:"clientURLs"`
}

// markerPath returns the file that records that this member has joined. It is next to the data directory, so that it
// survives the loss of that directory, though not of the whole disk.
func (c *Config) markerPath() string { return filepath.Clean(c.DataDir) + ".joined" }

// checkFirstStart returns ErrDataLost if this member has run before. Others may have joined it and may still be
// running, so it must not create a second cluster.
func (c *Config) checkFirstStart() error {
	if _, err := os.Stat(c.markerPath()); err == nil {
		return fmt.Errorf("%w: %s is empty, but etcd member %q has run before. To rejoin its cluster, list the "+
			"members in pgha.etcd.seeds. If no other member is left, delete %s to create a new cluster",
			ErrDataLost, c.DataDir, c.Name, c.markerPath())
	}
	return nil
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
	if err := writeDurably(c.markerPath(), text); err != nil {
		return fmt.Errorf("could not write the membership marker: %w", err)
	}
	return nil
}

func writeDurably(path, text string) error {
	if err := fsutil.Replace(path, []byte(text), (*os.File).Sync); err != nil {
		return err
	}
	return fsutil.Sync(filepath.Dir(path))
}

// hostsOf formats names for a message.
func hostsOf(names []string) string {
	if len(names) == 0 {
		return "none"
	}
	return strings.Join(names, ", ")
}

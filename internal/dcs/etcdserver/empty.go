package etcdserver

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/parallel"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/base/wait"
)

// A member without data joins the cluster that it finds through its seeds. A second cluster must never be
// created, and an unreachable member may hold the data of an existing one. Therefore only the first member of the list
// creates a cluster, and only when all others report that they have no data either. Until they start, members without
// data report exactly that on their client port.

// Trailers that a member without data adds to each response: its address, because a DNS name may point to another
// member for a while, and the first member of its list.
const (
	emptyKey   = "pgha-empty"
	founderKey = "pgha-founder"
)

// state is the observed state of another member.
type state uint8

const (
	unresponsive state = iota
	empty              // it has no data and waits
	learner            // it has just joined
	idle               // it has data, and no leader
	runs
)

func (s state) String() string {
	return [...]string{
		"does not respond", "has no data either", "has just joined and cannot add members yet",
		"has data but no quorum", "runs",
	}[s]
}

// peerStatus is the response of another member.
type peerStatus struct {
	address string
	state   state
	founder string // for an empty member, the first member of its list
	// For a running member, its cluster ID and member list.
	cluster uint64
	members []*pb.Member
	err     error
}

func (o peerStatus) String() string {
	if o.state == unresponsive && o.err != nil {
		if _, cause, ok := strings.Cut(o.err.Error(), pki.HandshakeFailed); ok { // gRPC keeps only the text
			return o.address + " cannot be verified: " + strings.TrimSuffix(cause, `"`)
		}
	}
	return o.address + " " + o.state.String()
}

// others returns all addresses at which another member may be found.
func (c *Config) others(more ...string) (addresses []string) {
	for _, a := range slices.Concat(c.list(), call(c.Seeds), more) {
		if a != c.AdvertiseClient && !slices.Contains(addresses, a) {
			addresses = append(addresses, a)
		}
	}
	return addresses
}

// list returns the members that must agree to a new cluster. The first one creates it.
func (c *Config) list() []string {
	seeds := call(c.Seeds)
	if len(seeds) == 0 || c.removesUnlisted() {
		return seeds
	}
	// A host that has seen only itself may have done so just before the others joined.
	known := call(c.Known)
	if slices.ContainsFunc(known, func(a string) bool { return a != c.AdvertiseClient }) {
		return known
	}
	return seeds
}

// startEmpty prepares a start without data. If it has other members to join, it waits indefinitely.
func (c *Config) startEmpty(ctx context.Context, log *zap.Logger) error {
	if err := c.awaitReadmission(ctx, log); err != nil {
		return err
	}
	if !c.removesUnlisted() && len(c.others()) == 0 {
		if err := c.followCallers(ctx); err != nil {
			return err
		}
	}
	if len(c.others()) == 0 {
		return c.checkFirstStart()
	}
	placeholder, err := c.serveEmpty()
	if err != nil {
		return fmt.Errorf("could not listen on the client port: %w", err)
	}
	defer placeholder.Stop()
	for reported := ""; ; {
		why, err := c.tryStart(ctx)
		if why == "" {
			return nil
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if why != reported {
			reported = why
			log.Info("this etcd member has no data and is waiting: "+why, zap.Error(err))
			c.report("has no data and is waiting: " + why)
		}
		if !wait.Sleep(ctx, stepPause) {
			return ctx.Err()
		}
	}
}

// tryStart joins a cluster, or finds that this member may create one. Otherwise it returns the reason to wait.
func (c *Config) tryStart(ctx context.Context) (why string, _ error) {
	found := c.queryOthers(ctx)
	if running := slices.DeleteFunc(slices.Clone(found),
		func(o peerStatus) bool { return o.state != runs }); len(running) > 0 {
		for _, o := range running[1:] {
			if o.cluster != running[0].cluster {
				return fmt.Sprintf(
					"%s and %s belong to two different etcd clusters; stop one of them or correct pgha.etcd.seeds",
					running[0].address,
					o.address,
				), nil
			}
		}
		if err := c.join(ctx, running[0]); err != nil {
			return "cannot join through " + running[0].address + " yet: " + err.Error(), err
		}
		return "", nil
	}
	list := c.list()
	// A seed that has left the cluster has no vote, unless it turns out to have data.
	found = slices.DeleteFunc(found, func(o peerStatus) bool {
		return !slices.Contains(list, o.address) && (o.state == unresponsive || o.state == empty)
	})
	var missing, all []string
	var errs []error
	founder := false
	for _, o := range found {
		all = append(all, o.String())
		founder = founder || o.state != empty || o.founder == o.address
		if o.state != empty {
			missing = append(missing, o.String())
			errs = append(errs, o.err)
		} else if o.founder != c.AdvertiseClient {
			missing = append(missing,
				fmt.Sprintf("the member list of %s names %s as the member that creates the cluster",
					o.address, o.founder))
		}
	}
	switch {
	case (len(list) == 0 || list[0] != c.AdvertiseClient) && !founder:
		return "none of " + strings.Join(c.others(), ", ") + " has data, and none will create a new cluster: one " +
			"member must be first in its own pgha.etcd.seeds, or have no seeds", nil
	case len(list) == 0 || list[0] != c.AdvertiseClient:
		return "no member is running: " + strings.Join(all, ", "), errors.Join(errs...)
	case len(missing) > 0:
		return "it creates a new cluster only if all others have no data either: " +
			strings.Join(missing, ", "), errors.Join(errs...)
	}
	return "", nil
}

// queryOthers queries all other members, and those in more, concurrently.
func (c *Config) queryOthers(ctx context.Context, more ...string) []peerStatus {
	ctx, cancel := context.WithTimeout(ctx, aliveTimeout)
	defer cancel()
	return parallel.Map(c.others(more...), func(address string) peerStatus { return c.queryMember(ctx, address) })
}

func (c *Config) queryMember(ctx context.Context, address string) peerStatus {
	o := peerStatus{address: address}
	conn, err := c.dial(address)
	if err != nil {
		o.err = err
		return o
	}
	defer func() { _ = conn.Close() }() // a short-lived connection
	var trailer metadata.MD
	st, err := pb.NewMaintenanceClient(conn).Status(ctx, &pb.StatusRequest{}, grpc.Trailer(&trailer))
	switch who := trailer.Get(emptyKey); {
	case len(who) == 1 && who[0] == address:
		o.state, o.founder = empty, strings.Join(trailer.Get(founderKey), "")
	case len(who) == 1:
		o.err = fmt.Errorf("%s resolves to a member that advertises %s", address, who[0])
	case err != nil:
		o.err = err
	case st.IsLearner:
		o.state = learner
	case st.Leader == 0:
		o.state = idle
	default:
		list, err := pb.NewClusterClient(conn).MemberList(ctx, &pb.MemberListRequest{Linearizable: true})
		if err != nil {
			o.state, o.err = idle, err
			return o
		}
		o.state = runs
		o.cluster = list.Header.ClusterId
		o.members = list.Members
	}
	return o
}

// serveEmpty responds to every request on the client port that this member has no data. To an agent it looks like an
// unavailable server.
func (c *Config) serveEmpty() (*grpc.Server, error) {
	return c.servePlaceholder(metadata.Pairs(emptyKey, c.AdvertiseClient, founderKey, c.list()[0]),
		status.Error(codes.Unavailable, "etcd member "+c.Name+" has no data yet and is waiting to join the cluster"))
}

// servePlaceholder responds to every request on the client port with a trailer and an error, until it is stopped.
func (c *Config) servePlaceholder(trailer metadata.MD, response error) (*grpc.Server, error) {
	l, err := net.Listen("tcp", c.ListenClient) //nolint:noctx // it is closed with its server
	if err != nil {
		return nil, err
	}
	options := []grpc.ServerOption{grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		stream.SetTrailer(trailer)
		return response
	})}
	if c.Identity.Required() {
		options = append(options, grpc.Creds(credentials.NewTLS(&tls.Config{
			MinVersion: tls.VersionTLS12,
			GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
				config := c.Identity.ServerConfig()
				config.ClientAuth = tls.RequireAndVerifyClientCert
				return config, nil
			},
		})))
	}
	s := grpc.NewServer(options...)
	if c.Identity.Required() { // its connections are short, so they need not be released
		l = &handshakeLimiter{Listener: l, timeout: handshakeTimeout, log: zap.NewNop()}
	}
	go func() { _ = s.Serve(l) }() // until it is stopped
	return s, nil
}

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

package etcdserver

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"

	"github.com/pgha/pgha/internal/base/wait"
)

// The first host of a cluster that has grown has only itself as a seed, and the first container has none. After the
// loss of its files, nothing on it names the others. They still dial its peer port ten times per second, so it listens
// there before it creates a cluster.
//
// They may not find a member that is addressed by name: the name server of a container network can be silent for many
// seconds after a container was replaced. Such a member therefore also broadcasts its peer URL from its peer port, and
// the members that expect it call the sender. The datagram proves nothing; the call does, with its certificate.

const (
	callerWait        = 2 * time.Second
	broadcastInterval = 200 * time.Millisecond
	// callerHeader holds the peer URLs of the caller in etcd's protocol.
	callerHeader = "X-PeerURLs"
)

// followCallers sets c.Known to the members of a cluster that expects this member, if one of them calls within
// callerWait.
func (c *Config) followCallers(ctx context.Context) error {
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", c.ListenPeer)
	if err != nil {
		return fmt.Errorf("could not listen on the peer port: %w", err)
	}
	defer func() { _ = l.Close() }() // the server may not have taken it over yet
	if c.Identity.Required() {
		config := c.Identity.ServerConfig()
		config.ClientAuth = tls.RequireAndVerifyClientCert
		l = tls.NewListener(l, config)
	}
	callers := make(chan string, 1)
	record := func(w http.ResponseWriter, r *http.Request) {
		w.WriteHeader(http.StatusNotFound) // etcd's response while it does not know a peer yet
		if caller, _, _ := strings.Cut(r.Header.Get(callerHeader), ","); caller != "" {
			select {
			case callers <- caller:
			default:
			}
		}
	}
	server := &http.Server{Handler: http.HandlerFunc(record), ReadHeaderTimeout: callerWait}
	go func() { _ = server.Serve(l) }() // until it is closed
	defer func() { _ = server.Close() }()
	if socket, to := c.broadcastSocket(ctx); socket != nil {
		defer func() { _ = socket.Close() }()
		go broadcast(ctx, socket, to, c.peerURL())
	}
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(callerWait):
		return nil
	case caller := <-callers:
		return c.followCaller(ctx, caller)
	}
}

func (c *Config) followCaller(ctx context.Context, peerURL string) error {
	ctx, cancel := context.WithTimeout(ctx, aliveTimeout)
	defer cancel()
	var known []string
	for _, m := range queryPeer(ctx, c.peerTransport(), peerURL) {
		known = append(known, hostPorts(m.ClientURLs)...)
	}
	if len(c.others(known...)) == 0 {
		return fmt.Errorf("%w: %s expects this member in its cluster, but does not list the others", errAgain, peerURL)
	}
	slices.Sort(known)
	c.Known = func() []string { return known }
	if len(call(c.Seeds)) == 0 { // list ignores Known without seeds
		c.Seeds = c.Known
	}
	return nil
}

// broadcastSocket opens the UDP peer port, and returns the addresses for broadcasts. It returns nil if this member needs
// none, or if the port is taken: etcd's own calls then remain.
func (c *Config) broadcastSocket(ctx context.Context) (net.PacketConn, []*net.UDPAddr) {
	to := []*net.UDPAddr{c.broadcastTo}
	if c.broadcastTo == nil {
		own, err := net.ResolveUDPAddr("udp4", c.ListenPeer)
		name, _, _ := net.SplitHostPort(c.AdvertisePeer)
		// A socket that is bound to one address receives no broadcasts.
		if err != nil || !own.IP.IsUnspecified() || net.ParseIP(name) != nil || c.removesUnlisted() {
			return nil, nil
		}
		subnets, _ := net.InterfaceAddrs() // without them, etcd's own calls remain too
		to = broadcastAddresses(subnets, own.Port)
	}
	socket, _ := new(net.ListenConfig).ListenPacket(ctx, "udp4", c.ListenPeer)
	return socket, to
}

// broadcastAddresses returns the last address of each IPv4 subnet. 255.255.255.255 would leave only by the default
// route, which an internal container network lacks.
func broadcastAddresses(subnets []net.Addr, port int) (to []*net.UDPAddr) {
	for _, addr := range subnets {
		subnet, ok := addr.(*net.IPNet)
		if !ok || subnet.IP.IsLoopback() || len(subnet.Mask) != net.IPv4len {
			continue
		}
		last := slices.Clone(subnet.IP.To4())
		for i := range last {
			last[i] |= ^subnet.Mask[i]
		}
		to = append(to, &net.UDPAddr{IP: last, Port: port})
	}
	return to
}

// broadcast ends when the socket is closed. A subnet without broadcasts does not affect the others.
func broadcast(ctx context.Context, socket net.PacketConn, subnets []*net.UDPAddr, text string) {
	for len(subnets) > 0 {
		for _, to := range subnets {
			if _, err := socket.WriteTo([]byte(text), to); errors.Is(err, net.ErrClosed) {
				return
			}
		}
		if !wait.Sleep(ctx, broadcastInterval) {
			return
		}
	}
}

// answerBroadcasts calls each sender that claims the peer URL of another member, one at a time, until ctx ends.
func (m *Member) answerBroadcasts(ctx context.Context) {
	socket, _ := m.cfg.broadcastSocket(ctx)
	if socket == nil {
		return
	}
	context.AfterFunc(ctx, func() { _ = socket.Close() })
	for buffer := make([]byte, 512); ; {
		n, sender, err := socket.ReadFrom(buffer)
		if err != nil {
			return
		}
		claimed := string(buffer[:n])
		if claimed != m.cfg.peerURL() && slices.ContainsFunc(m.etcd.Server.Cluster().Members(),
			func(other *membership.Member) bool { return slices.Contains(other.PeerURLs, claimed) }) {
			m.cfg.callPeer(ctx, sender.String())
			wait.Sleep(ctx, broadcastInterval/2)
		}
	}
}

// callPeer tells the member at an address that this one expects it. A sender that gets no call broadcasts again.
func (c *Config) callPeer(ctx context.Context, address string) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, (&url.URL{Scheme: c.scheme(), Host: address}).String(), nil)
	if err != nil {
		return
	}
	req.Header.Set(callerHeader, c.peerURL())
	if resp, err := c.peerTransport().RoundTrip(req); err == nil {
		_ = resp.Body.Close() // the response is empty
	}
}

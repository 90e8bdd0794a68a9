package etcdserver

import (
	"bytes"
	"context"
	"errors"
	"net"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/base/wait"
)

// With an identity that is required, both ports accept only members. In permissive mode the client port accepts TLS and
// plain connections, and the peer port only plain ones, but the member can connect to peers that use TLS.
//
// etcd rereads its certificate for each connection, but its CAs only when it starts. A member therefore restarts when
// the CAs change, as soon as the others have a majority without it.

// errRestart means that the member has stopped to apply new TLS settings.
var errRestart = errors.New("the TLS settings have changed")

const (
	// peerSchemeWait is how long a member without quorum listens with another scheme than the cluster has recorded.
	peerSchemeWait = 3 * time.Second
	// restartWarnAttempts is how many times, one second apart, a restart is refused before that is logged. Members
	// normally wait a few seconds for each other.
	restartWarnAttempts = 30
)

// scheme returns the scheme of the URLs that this member advertises.
func (c *Config) scheme() string {
	if c.Identity.Required() {
		return "https"
	}
	return "http"
}

func (c *Config) peerURL() string { return c.scheme() + "://" + c.AdvertisePeer }

// hasPeerAddress reports whether urls contains this member's peer address, with any scheme.
func (c *Config) hasPeerAddress(urls []string) bool {
	return slices.ContainsFunc(urls, func(u string) bool { return strings.HasSuffix(u, "://"+c.AdvertisePeer) })
}

func (c *Config) listenClientURLs() []url.URL {
	urls := []url.URL{{Scheme: c.scheme(), Host: c.ListenClient}}
	if c.Identity != nil && !c.Identity.Required() {
		urls = append(urls, url.URL{Scheme: "https", Host: c.ListenClient})
	}
	return urls
}

func (c *Config) tlsDir() string {
	return filepath.Join(filepath.Dir(filepath.Clean(c.DataDir)), "tls")
}

// tlsInfo returns the settings for both ports and for connections to peers.
func (c *Config) tlsInfo() transport.TLSInfo {
	if c.Identity == nil {
		return transport.TLSInfo{}
	}
	member, name := filepath.Join(c.tlsDir(), pki.MemberFileName), c.Identity.MemberName()
	return transport.TLSInfo{
		CertFile: member, KeyFile: member, TrustedCAFile: filepath.Join(c.tlsDir(), pki.CAFileName),
		ClientCertAuth: true,
		ServerName:     name, AllowedHostnames: []string{name}, SkipClientSANVerify: true,
	}
}

// dial connects to the client port of a member.
func (c *Config) dial(address string) (*grpc.ClientConn, error) {
	tcp := func(ctx context.Context, address string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", address)
	}
	dial := tcp
	if c.Identity != nil {
		dial = func(ctx context.Context, address string) (net.Conn, error) {
			return c.Identity.Dial(ctx, address, "h2", tcp, tcp)
		}
	}
	// The dialer adds TLS, so gRPC must not.
	return grpc.NewClient("passthrough:///"+address,
		grpc.WithContextDialer(dial), grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy())
}

// refreshCertificates keeps etcd's files up to date until ctx ends.
func (c *Config) refreshCertificates(ctx context.Context, log *zap.Logger) {
	for reported, unwritten := "", false; wait.Sleep(ctx, pki.RefreshInterval); {
		changed, err := c.Identity.Refresh()
		if changed {
			log.Info("loaded a new TLS certificate or CA", zap.Time("expires", c.Identity.Status().NotAfter))
		}
		if changed || unwritten {
			writeErr := c.writeCertificates()
			unwritten, err = writeErr != nil, errors.Join(err, writeErr)
		}
		if err == nil {
			reported = ""
		} else if text := errhint.Text(err); text != reported {
			reported = text
			log.Warn("could not reload the TLS certificate; still using the previous one", zap.String("error", text))
		}
	}
}

// writeCertificates writes etcd's files and records which CAs they contain.
func (c *Config) writeCertificates() error {
	ca := c.Identity.CAPEM()
	if err := c.Identity.WriteFiles(c.tlsDir()); err != nil {
		return err
	}
	c.writtenCA.Store(&ca)
	return nil
}

// currentCA returns the CAs that etcd would trust if it started now, or nil without TLS.
func (c *Config) currentCA() []byte {
	if ca := c.writtenCA.Load(); ca != nil {
		return *ca
	}
	return nil
}

// recordedPeerScheme returns the scheme with which the other members connect to this one.
func (m *Member) recordedPeerScheme() string {
	self := m.etcd.Server.Cluster().Member(m.etcd.Server.MemberID())
	if self == nil || len(self.PeerURLs) == 0 {
		return m.peerScheme
	}
	scheme, _, _ := strings.Cut(self.PeerURLs[0], "://")
	return scheme
}

// restartWithoutQuorum reports whether a member that has had no quorum for the given time should restart. If all
// members were switched to TLS while they were down, none can reach another, and none can record its new URL. Each then
// first listens as recorded.
func (m *Member) restartWithoutQuorum(waited time.Duration) bool {
	if m.cfg.Identity == nil {
		return false
	}
	return !bytes.Equal(m.trustedCA, m.cfg.currentCA()) ||
		waited > peerSchemeWait && m.recordedPeerScheme() != m.peerScheme
}

// awaitRestart returns true when the member needs a restart for its TLS settings and the cluster can tolerate it, and
// false when ctx ends.
func (m *Member) awaitRestart(ctx context.Context) bool {
	if m.cfg.Identity == nil {
		return false
	}
	for waited := 0; ; {
		if !wait.Sleep(ctx, time.Second) {
			return false
		}
		switch {
		case m.peerScheme != m.cfg.scheme() && m.recordedPeerScheme() == m.cfg.scheme():
			return true // the others can no longer connect to this member
		case bytes.Equal(m.trustedCA, m.cfg.currentCA()):
			continue
		case !m.cfg.Identity.TrustedBy(m.trustedCA):
			return true // it rejects even its own certificate, so it cannot announce its stop either
		}
		err := m.CanStop(ctx)
		if err == nil {
			return true
		}
		if waited++; waited == restartWarnAttempts {
			m.log.Warn("etcd still uses the previous CAs, because a restart would lose the quorum; start the other "+
				"etcd members", zap.Error(err))
		}
	}
}

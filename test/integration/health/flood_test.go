//go:build integration

package health

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"io"
	"math/big"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// Without admission control, each of these floods made the primary lose its lease. The test runs alone, because it keeps
// two cores busy.
func TestFlood_DoesNotDelayTheLease(t *testing.T) {
	harness.Long(t)
	s := harness.New(t, cluster.Options{
		Names: []string{"a", "b"}, // the lease depends on the one etcd member that is flooded
		TTL:   10 * time.Second,   // each flood outlasts the lease
	})
	chain := falseChain(t)
	handshake := func(conn net.Conn) bool {
		client := tls.Client(conn, &tls.Config{
			InsecureSkipVerify:   true,
			GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return chain, nil },
		})
		_, err := client.Read(make([]byte, 1)) // the alert that ends the verification
		return err != nil && client.ConnectionState().HandshakeComplete
	}
	pipeline := func(conn net.Conn) bool {
		go func() {
			batch := bytes.Repeat([]byte("GET /pgha/why HTTP/1.1\r\nHost: x\r\n\r\n"), 500)
			for err := error(nil); err == nil; {
				_, err = conn.Write(batch)
			}
		}()
		n, _ := io.Copy(io.Discard, conn)
		return n > 0
	}
	var connections atomic.Int64
	api, etcd := s.WaitStable().API(), s.Etcd.Members[0]
	for _, attack := range []struct {
		name, address string
		// run keeps conn busy, and returns whether the server has done work for it.
		run func(conn net.Conn) bool
	}{
		{"handshakes with false issuers", api, handshake},
		{"the same at etcd's client port", net.JoinHostPort(etcd.Address, strconv.Itoa(etcd.Client)), handshake},
		{"pipelined requests", api, pipeline},
		{"handshakes and requests together", api, func(conn net.Conn) bool {
			if connections.Add(1)%2 == 0 {
				return handshake(conn)
			}
			return pipeline(conn)
		}},
	} {
		s.Step(attack.name, func(s *harness.Scenario) {
			const clients = 200
			w, primary := s.NewWriter(cluster.WriterOptions{}), s.WaitStable()
			ctx, stop := context.WithTimeout(s.Ctx, 4*s.Options.TTL)
			var served atomic.Int64
			var running sync.WaitGroup
			dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 255, 0, 9)}}
			for range clients {
				running.Go(func() {
					for attempt := 0; attempt < 100 && ctx.Err() == nil; attempt++ {
						conn, err := dialer.DialContext(ctx, "tcp", attack.address)
						if err != nil {
							return
						}
						keep := context.AfterFunc(ctx, func() { _ = conn.Close() })
						if attack.run(conn) {
							served.Add(1)
						}
						keep()
						_ = conn.Close()
					}
				})
			}
			defer running.Wait()
			defer stop()
			s.CheckUndisturbed(w, primary, cluster.Mono(), s.Options.TTL*3/2)
			stop()
			if running.Wait(); served.Load() < clients/10 {
				s.Errorf("only %d clients were served, so there was no flood", served.Load())
			}
		})
	}
}

// falseChain returns a certificate with 100 possible issuers, each of which costs the server a signature check.
func falseChain(t *testing.T) *tls.Certificate {
	t.Helper()
	key := func(curve elliptic.Curve) *ecdsa.PrivateKey {
		k, err := ecdsa.GenerateKey(curve, rand.Reader)
		if err != nil {
			t.Fatal(err)
		}
		return k
	}
	own, signer, other := key(elliptic.P256()), key(elliptic.P521()), key(elliptic.P521())
	issuer := &x509.Certificate{
		Subject: pkix.Name{CommonName: "issuer"}, IsCA: true, BasicConstraintsValid: true, NotAfter: time.Now().Add(time.Hour),
	}
	chain := &tls.Certificate{PrivateKey: own}
	for i := range int64(101) {
		template, public, private := issuer, &other.PublicKey, other
		if i == 0 {
			template = &x509.Certificate{Subject: pkix.Name{CommonName: "client"}, NotAfter: issuer.NotAfter}
			public, private = &own.PublicKey, signer
		}
		template.SerialNumber = big.NewInt(i + 1)
		der, err := x509.CreateCertificate(rand.Reader, template, issuer, public, private)
		if err != nil {
			t.Fatal(err)
		}
		chain.Certificate = append(chain.Certificate, der)
	}
	return chain
}

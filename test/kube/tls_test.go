//go:build kube

package kube_test

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"math/big"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
)

// The kubelet replaces the certificate files without notifying the container. All servers must pick up the new
// certificate, and PostgreSQL must not restart.
func TestKubeTLS_FormsEtcdAndReloadsCertificates(t *testing.T) {
	nightly(t)
	r := newParallelRelease(t, "tls")
	ca := &authority{t: t}
	ca.key, ca.cert = ca.sign(&x509.Certificate{IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign})
	// These are the names in docs/how-to/kubernetes.md.
	names := []string{fullName + "-members", fullName, fullName + "." + r.name + ".svc"}
	r.issueCertificate(ca, 100, names)
	r.install("tls: {existingSecret: pg-tls, internal: true}")
	w := r.startWriter(fullName, defaultWriteTimeout)
	r.waitHealthy(3)
	startTime := r.must(r.psql(r.primary(), "SELECT pg_postmaster_start_time()"))
	r.waitForSerial(100)

	r.issueCertificate(ca, 101, names)
	r.waitForSerial(101)
	r.waitForEtcdPods()
	// A restart forces all clients and peers to authenticate again.
	r.signal(r.pod(fullName+"-etcd-0"), syscall.SIGKILL)
	w.waitForWrites(sessions * int((defaultTTL+5*time.Second)/writeInterval)) // outlasts the leader lease
	r.waitForEtcdPods()
	if now := r.must(r.psql(r.primary(), "SELECT pg_postmaster_start_time()")); now != startTime {
		t.Errorf("PostgreSQL was restarted at %s", now)
	}
	w.verify()
}

func (r *release) readyEtcdPods() (ready int) {
	for _, p := range r.pods("etcd") {
		if !readySince(&p).IsZero() {
			ready++
		}
	}
	return ready
}

func (r *release) waitForEtcdPods() {
	r.t.Helper()
	r.waitFor("three ready etcd pods", func() error {
		if ready := r.readyEtcdPods(); ready != 3 {
			return fmt.Errorf("%d are ready", ready)
		}
		return nil
	})
}

// waitForSerial waits until PostgreSQL, the REST API and etcd present the certificate with this serial number.
func (r *release) waitForSerial(serial int64) {
	r.t.Helper()
	for port, pod := range map[string]string{"5432": fullName + "-0", "8008": fullName + "-0", "2379": fullName + "-etcd-0"} {
		r.waitFor(fmt.Sprintf("certificate %d on port %s", serial, port), func() error {
			if got, err := presentedSerial(r.pod(pod), port); got != serial {
				return fmt.Errorf("got %d, %w", got, err)
			}
			return nil
		})
	}
}

type authority struct {
	t    *testing.T
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

// sign creates a key and a certificate. The certificate is self-signed if the authority has no key yet.
func (a *authority) sign(c *x509.Certificate) (*ecdsa.PrivateKey, *x509.Certificate) {
	a.t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		a.t.Fatal(err)
	}
	if c.SerialNumber == nil {
		c.SerialNumber = big.NewInt(1)
	}
	c.Subject.CommonName = c.SerialNumber.String() // OpenSSL treats equal subject and issuer as self-signed
	c.NotBefore, c.NotAfter = time.Now().Add(-time.Hour), time.Now().AddDate(0, 3, 0)
	parent, signer := a.cert, a.key
	if parent == nil {
		parent, signer = c, key
	}
	der, err := x509.CreateCertificate(rand.Reader, c, parent, key.Public(), signer)
	if err != nil {
		a.t.Fatal(err)
	}
	signed, err := x509.ParseCertificate(der)
	if err != nil {
		a.t.Fatal(err)
	}
	return key, signed
}

// issueCertificate stores a new certificate in the Secret pg-tls.
func (r *release) issueCertificate(ca *authority, serial int64, names []string) {
	r.t.Helper()
	r.storeCertificate("pg-tls", ca, serial, names)
}

func (r *release) storeCertificate(secret string, ca *authority, serial int64, names []string) {
	r.t.Helper()
	key, cert := ca.sign(&x509.Certificate{
		SerialNumber: big.NewInt(serial), DNSNames: names,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	})
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	r.must("", err)
	encode := func(kind string, der []byte) []byte { return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}) }
	data, err := json.Marshal(map[string][]byte{
		"ca.crt": encode("CERTIFICATE", ca.cert.Raw), "tls.crt": encode("CERTIFICATE", cert.Raw), "tls.key": encode("PRIVATE KEY", keyDER),
	})
	r.apply(`{apiVersion: v1, kind: Secret, metadata: {name: ` + secret + `}, data: ` + r.must(string(data), err) + `}`)
}

// dialServer opens a connection whose deadline is timeout from now. On port 5432 it also sends PostgreSQL's SSLRequest
// message and reads the one-byte response.
func dialServer(dial dialFunc, address string, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	conn, err := dial(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	deadline, _ := ctx.Deadline()
	if err = conn.SetDeadline(deadline); err == nil && strings.HasSuffix(address, ":5432") {
		if _, err = conn.Write([]byte{0, 0, 0, 8, 4, 210, 22, 47}); err == nil {
			_, err = io.ReadFull(conn, make([]byte, 1))
		}
	}
	if err != nil {
		_ = conn.Close()
		return nil, err
	}
	return conn, nil
}

// sendSSLRequest checks that a PostgreSQL server responds at address.
func sendSSLRequest(dial dialFunc, address string, timeout time.Duration) error {
	conn, err := dialServer(dial, address, timeout)
	if err != nil {
		return err
	}
	return conn.Close()
}

// presentedSerial returns the serial number of the certificate that a server in the pod presents.
func presentedSerial(p *corev1.Pod, port string) (int64, error) {
	conn, err := dialServer(dialFrom(p), "127.0.0.1:"+port, 5*time.Second)
	if err != nil {
		return 0, err
	}
	defer conn.Close()
	secured := tls.Client(conn, &tls.Config{InsecureSkipVerify: true}) // only the serial number matters
	if err := secured.Handshake(); err != nil {
		return 0, err
	}
	return secured.ConnectionState().PeerCertificates[0].SerialNumber.Int64(), nil
}

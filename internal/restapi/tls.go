package restapi

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// tlsSource provides the TLS configuration for new connections. It reloads the certificate files when they change, so
// rotation needs no signal or restart.
type tlsSource struct {
	opts   Options
	config atomic.Pointer[tls.Config]
	// notify is called after every attempt to load changed files.
	notify func(error)

	mu      sync.Mutex // held by the handshake that is checking the files
	seen    fileMarks
	checked time.Time
}

// fileMarks detects changed files without reading them.
type fileMarks [3]struct {
	modified, changed time.Time // chown updates only the latter
	size              int64
}

// tlsCheckInterval is the minimum time between checks of the certificate files.
const tlsCheckInterval = time.Second

func newTLSSource(o Options, notify func(error)) (*tlsSource, error) {
	s := &tlsSource{opts: o, notify: notify}
	s.seen = s.marks()
	c, err := loadTLS(o)
	if err != nil {
		return nil, err
	}
	s.config.Store(c)
	s.checked = time.Now()
	return s, nil
}

// current returns the configuration for a new connection. If the changed files are invalid (partly written, or a key
// that does not match), the old certificate stays in use until they change again.
func (s *tlsSource) current() *tls.Config {
	// Do not wait if another handshake is already checking.
	if s.mu.TryLock() {
		defer s.mu.Unlock()
		if time.Since(s.checked) >= tlsCheckInterval {
			s.checked = time.Now()
			s.refresh()
		}
	}
	return s.config.Load()
}

func (s *tlsSource) refresh() {
	marks := s.marks()
	if marks == s.seen {
		return
	}
	s.seen = marks
	c, err := loadTLS(s.opts)
	if err == nil {
		s.config.Store(c)
	}
	s.notify(err)
}

func (s *tlsSource) marks() fileMarks {
	var m fileMarks
	for i, name := range []string{s.opts.CertFile, s.opts.KeyFile, s.opts.CAFile} {
		if name == "" {
			continue
		}
		if fi, err := os.Stat(name); err == nil {
			m[i].modified, m[i].size = fi.ModTime(), fi.Size()
			if sys, ok := fi.Sys().(*syscall.Stat_t); ok {
				m[i].changed = time.Unix(sys.Ctim.Unix())
			}
		}
	}
	return m
}

func loadTLS(o Options) (*tls.Config, error) {
	cert, err := LoadKeyPair(o.CertFile, o.KeyFile, o.KeyFilePassword)
	if err != nil {
		return nil, fmt.Errorf("could not load restapi.certfile and restapi.keyfile: %w", err)
	}
	c := &tls.Config{
		Certificates: []tls.Certificate{cert},
		MinVersion:   tls.VersionTLS12,
		NextProtos:   []string{"http/1.1"},
		ClientCAs:    x509.NewCertPool(), // without a CA, no client certificate is valid
	}
	if o.CAFile != "" {
		pem, err := os.ReadFile(o.CAFile)
		if err != nil {
			return nil, fmt.Errorf("could not read restapi.cafile: %w", err)
		}
		if !c.ClientCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("restapi.cafile %s contains no certificate", o.CAFile)
		}
	}
	switch o.VerifyClient {
	case VerifyRequired:
		c.ClientAuth = tls.RequireAndVerifyClientCert
	case VerifyOptional:
		c.ClientAuth = tls.VerifyClientCertIfGiven
	case VerifyNone:
	}
	return c, nil
}

// LoadKeyPair reads a certificate and its key. If keyFile is empty, the key is read from certFile. password is needed
// only for an encrypted key.
func LoadKeyPair(certFile, keyFile, password string) (tls.Certificate, error) {
	if keyFile == "" {
		keyFile = certFile
	}
	certPEM, err := os.ReadFile(certFile)
	if err != nil {
		return tls.Certificate{}, err
	}
	keyPEM, err := os.ReadFile(keyFile)
	if err != nil {
		return tls.Certificate{}, err
	}
	keyPEM, err = decryptKey(keyPEM, password)
	if err != nil {
		return tls.Certificate{}, fmt.Errorf("%s: %w", keyFile, err)
	}
	cert, err := tls.X509KeyPair(certPEM, keyPEM)
	if err != nil {
		return tls.Certificate{}, fmt.Errorf("%s: %w", certFile, err)
	}
	return cert, nil
}

var errKeyEncrypted = errors.New("the private key is encrypted, but keyfile_password is not set")

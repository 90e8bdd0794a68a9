// Package pki provides the certificates with which the members of a cluster authenticate each other.
//
// With a cluster secret, every process derives the same certificate authority (CA) from the secret and issues its own
// certificate, so no key is ever sent and no member is needed to admit another. Alternatively, the operator provides
// the files. In both cases a member is whoever has a certificate of a trusted CA that lists the member name. Addresses
// are not verified, because they change and all members are equally trusted.
package pki

import (
	"bytes"
	"cmp"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pgha/pgha/internal/base/errhint"
)

const (
	// ExpiryWarning is how long before its expiry a certificate is reported as a problem.
	ExpiryWarning = 14 * 24 * time.Hour
	// RefreshInterval is how often a long-running process calls Identity.Refresh.
	RefreshInterval = 2 * time.Second
)

// Options selects the source of the certificates: Secret, SecretFile, or the three other files with MemberName.
type Options struct {
	// Secret and SecretFile hold secrets that are separated by white space. The first issues certificates, and the CAs
	// of all are trusted.
	Secret, SecretFile string
	// Name is the common name of an issued certificate. Hosts are the names and IP addresses that it lists for clients.
	Name  string
	Hosts []string

	CAFile, CertFile, KeyFile string
	// MemberName is the DNS name that the certificates of all members list.
	MemberName string

	// Permissive also allows connections without TLS, while a running cluster is migrated.
	Permissive bool
}

// Error is an unusable setting or file. It is always wrapped with a hint.
type Error struct{ Setting, Problem string }

func (e *Error) Error() string { return e.Setting + ": " + e.Problem }

func settingError(setting, problem, hint string) error {
	return errhint.With(&Error{Setting: setting, Problem: problem}, "%s", hint)
}

// Identity is the certificate of this process and the CAs that it trusts. It is safe for concurrent use. Only Load,
// Refresh and WriteFiles access the disk, so a stalled disk never delays a handshake.
type Identity struct {
	opts    Options
	key     *ecdsa.PrivateKey // kept across renewals; nil with own certificates
	current atomic.Pointer[material]
	failure atomic.Pointer[error] // of the last Refresh

	refreshing  sync.Mutex
	clientNames []string // guarded by refreshing
}

// material is one immutable generation of an Identity.
type material struct {
	source      [][]byte // the secrets or files that it was made from
	clientNames []string // that cert lists
	cert        tls.Certificate
	authorities []*x509.Certificate
	clientCAs   []*x509.Certificate // the form of authorities for clients
	poolerCAs   []*x509.Certificate // empty with own certificates
	roots       *x509.CertPool
	chain       []*x509.Certificate // from the leaf to its CA
}

// Load reads the secret or the files. Unusable input, which includes an expired certificate, results in an *Error.
func Load(o Options) (*Identity, error) {
	i := &Identity{opts: o}
	if o.CertFile == "" {
		var err error
		if i.key, err = ecdsa.GenerateKey(elliptic.P256(), rand.Reader); err != nil {
			return nil, fmt.Errorf("could not generate a key: %w", err)
		}
	}
	source, err := i.read()
	if err != nil {
		return nil, err
	}
	m, err := i.build(source)
	if err != nil {
		return nil, err
	}
	i.current.Store(m)
	return i, nil
}

// Refresh rereads the files and renews an issued certificate when that is due. It reports whether anything changed.
// After an error the previous certificates remain in use.
func (i *Identity) Refresh() (changed bool, err error) {
	i.refreshing.Lock()
	defer i.refreshing.Unlock()
	defer func() { i.failure.Store(&err) }()
	old := i.current.Load()
	source, err := i.read()
	if err == nil && !slices.EqualFunc(source, old.source, bytes.Equal) {
		if err = i.replace(old, source); err == nil {
			return true, nil
		}
	}
	// A damaged secret file must not let the certificate expire.
	due := time.Until(old.cert.Leaf.NotAfter) < renewBefore || !slices.Equal(old.clientNames, i.clientNames)
	if i.key != nil && due {
		renewErr := i.replace(old, old.source)
		return renewErr == nil, cmp.Or(err, renewErr)
	}
	return false, err
}

// SetClientNames sets further names and IP addresses that an issued certificate lists from the next Refresh on. They
// are for clients: members verify each other by the CA and the member name.
func (i *Identity) SetClientNames(names []string) {
	i.refreshing.Lock()
	defer i.refreshing.Unlock()
	i.clientNames = names
}

// ClientNames returns the names of SetClientNames that the certificate lists. The result must not be modified.
func (i *Identity) ClientNames() []string { return i.current.Load().clientNames }

// replace switches to new material, unless that would cut this member off from those that still have the old.
func (i *Identity) replace(old *material, source [][]byte) error {
	m, err := i.build(source)
	if err != nil {
		return err
	}
	if _, err := verify(m.cert, old.roots, i.MemberName()); err != nil {
		if i.key != nil {
			return settingError(i.secretSetting(),
				"the new first secret was not in the file before, so the other members "+
					"may not accept it",
				"add it as the second line on all members first, or restart this member to use it now")
		}
		return settingError(
			"pgha.tls.cert_file "+i.opts.CertFile, "the new certificate is from a CA that was not trusted "+
				"before, so the other members may not accept it",
			"add that CA to pgha.tls.ca_file on all members first, or restart this member to use it now",
		)
	}
	i.current.Store(m)
	return nil
}

func (i *Identity) build(source [][]byte) (*material, error) {
	m := &material{source: source, roots: x509.NewCertPool()}
	load := i.loadFiles
	if i.key != nil {
		load = i.derive
	}
	if err := load(m); err != nil {
		return nil, err
	}
	for _, ca := range m.authorities {
		m.roots.AddCert(ca)
	}
	var err error
	if m.chain, err = verify(m.cert, m.roots, i.MemberName()); err != nil {
		return nil, i.unusable(m.cert.Leaf, err)
	}
	return m, nil
}

func (i *Identity) derive(m *material) error {
	secrets, err := parseSecrets(i.secretSetting(), string(m.source[0]))
	if err != nil {
		return err
	}
	for n, secret := range secrets {
		poolers, err := deriveAuthority(secret, forPoolers())
		if err != nil {
			return err
		}
		ca, err := deriveAuthority(secret, forMembers())
		if err == nil && n == 0 {
			err = i.issue(m, ca)
		}
		if err != nil {
			return err
		}
		clientCA, err := ca.forClients()
		poolerCA, poolerErr := poolers.forClients()
		if err := cmp.Or(err, poolerErr); err != nil {
			return err
		}
		m.authorities = append(m.authorities, ca.cert)
		m.clientCAs, m.poolerCAs = append(m.clientCAs, clientCA), append(m.poolerCAs, poolerCA)
	}
	return nil
}

// issue sets the certificate of m, followed by those for the clients of former CAs.
func (i *Identity) issue(m *material, ca authority) (err error) {
	m.clientNames = i.clientNames
	m.cert, err = ca.issue(i.key, cmp.Or(i.opts.Name, "pgha"), slices.Concat(i.opts.Hosts, m.clientNames))
	if err != nil || len(m.source) < 2 {
		return err
	}
	chain, err := ca.crossSign(strings.Fields(string(m.source[1])), forMembers())
	m.cert.Certificate = append(m.cert.Certificate, chain...)
	return err
}

func (i *Identity) secretSetting() string {
	if i.opts.SecretFile != "" {
		return "pgha.tls.secret_file " + i.opts.SecretFile
	}
	return "pgha.tls.secret"
}

// verify checks that cert is a member's, as a server and as a client, and returns its chain.
func verify(cert tls.Certificate, roots *x509.CertPool, name string) ([]*x509.Certificate, error) {
	o := x509.VerifyOptions{Roots: roots, DNSName: name, Intermediates: x509.NewCertPool()}
	for _, der := range cert.Certificate[1:] {
		c, err := x509.ParseCertificate(der)
		if err != nil {
			return nil, err
		}
		o.Intermediates.AddCert(c)
	}
	var chains [][]*x509.Certificate
	for _, usage := range []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth} {
		o.KeyUsages = []x509.ExtKeyUsage{usage}
		var err error
		if chains, err = cert.Leaf.Verify(o); err != nil {
			return nil, err
		}
	}
	return chains[0], nil
}

// Options returns the options that i was loaded with, or nil if i is nil. They may contain the secret.
func (i *Identity) Options() *Options {
	if i == nil {
		return nil
	}
	o := i.opts
	return &o
}

// Required reports whether connections without TLS are refused. It is false if i is nil.
func (i *Identity) Required() bool { return i != nil && !i.opts.Permissive }

// MemberName returns the DNS name that the certificates of all members list.
func (i *Identity) MemberName() string { return cmp.Or(i.opts.MemberName, DerivedMemberName) }

// CAPEM returns the certificates of the trusted CAs. Their order does not depend on which of them issues.
func (i *Identity) CAPEM() []byte { return encodeSorted(i.current.Load().authorities) }

// BundlePEM returns the CAs for clients: the keys of CAPEM, followed by those of the poolers.
func (i *Identity) BundlePEM() []byte {
	m := i.current.Load()
	return append(encodeSorted(m.clientCAs), encodeSorted(m.poolerCAs)...)
}

func encodeSorted(authorities []*x509.Certificate) []byte {
	var blocks [][]byte
	for _, ca := range authorities {
		blocks = append(blocks, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: ca.Raw}))
	}
	slices.SortFunc(blocks, bytes.Compare)
	return bytes.Join(blocks, nil)
}

// TrustedBy reports whether a process that trusts the CAs in caPEM accepts the current certificate.
func (i *Identity) TrustedBy(caPEM []byte) bool {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(caPEM)
	_, err := verify(i.current.Load().cert, roots, i.MemberName())
	return err == nil
}

// Status describes the certificate in use.
type Status struct {
	// NotAfter is the earliest expiry of the certificate and its issuers.
	NotAfter time.Time
	// CAFingerprint is the beginning of the SHA-256 hash of the certificate's CA, in hexadecimal.
	CAFingerprint string
	TrustedCAs    int
	// Err is the error of the last Refresh.
	Err error
}

// Status returns the current status.
func (i *Identity) Status() Status {
	m := i.current.Load()
	sum := sha256.Sum256(m.chain[len(m.chain)-1].Raw)
	s := Status{
		CAFingerprint: hex.EncodeToString(sum[:8]),
		TrustedCAs:    len(m.authorities),
		NotAfter: slices.MinFunc(m.chain,
			func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }).NotAfter,
	}
	if err := i.failure.Load(); err != nil {
		s.Err = *err
	}
	return s
}

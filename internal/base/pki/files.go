package pki

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/textfile"
)

// Names of the files that WriteFiles writes.
const (
	CAFileName     = "ca.crt"
	BundleFileName = "bundle.crt" // see BundlePEM
	MemberFileName = "member.pem" // certificate and key in one file, so that they are replaced together
)

// read returns the secrets and any former ones, or the contents of the CA, certificate and key files.
func (i *Identity) read() ([][]byte, error) {
	o := i.opts
	if o.CertFile == "" && o.SecretFile == "" {
		return [][]byte{textfile.Decode([]byte(o.Secret))}, nil
	}
	var source [][]byte
	for _, f := range []struct {
		key, path string
		private   bool
	}{
		{"secret_file", o.SecretFile, true},
		{"ca_file", o.CAFile, false},
		{"cert_file", o.CertFile, false},
		{"key_file", o.KeyFile, true},
	} {
		if f.path == "" {
			continue
		}
		data, err := readFile("pgha.tls."+f.key+" "+f.path, f.path, f.private)
		if err != nil {
			return nil, err
		}
		source = append(source, data)
	}
	former := o.SecretFile + FormerSuffix // read last, because a rotation writes it first
	if _, err := os.Lstat(former); o.CertFile == "" && err == nil {
		data, err := readFile(former, former, true)
		return append(source, data), err
	}
	return source, nil
}

func readFile(setting, path string, private bool) ([]byte, error) {
	unreadable := func(err error) error {
		if e, ok := errors.AsType[*fs.PathError](err); ok {
			err = e.Err
		}
		return settingError(
			setting, "could not read the file: "+err.Error(),
			"the file must exist and be readable by the user that runs PostgreSQL",
		)
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, unreadable(err)
	}
	defer func() { _ = f.Close() }() // read-only
	info, err := f.Stat()
	if err != nil {
		return nil, unreadable(err)
	}
	if mode := info.Mode().Perm(); private && mode&0o007 != 0 {
		return nil, settingError(
			setting, fmt.Sprintf("other users can access the file (mode %04o)", mode),
			"run chmod o-rwx "+path+", and replace its content if somebody may have read it",
		)
	}
	data, err := textfile.Read(f)
	if err != nil {
		return nil, unreadable(err)
	}
	return data, nil
}

func (i *Identity) loadFiles(m *material) (err error) {
	if len(m.source) != 3 {
		return settingError("pgha.tls", "a file is missing", "set ca_file, cert_file and key_file, but no secret")
	}
	badCA := func(problem string) error {
		return settingError("pgha.tls.ca_file "+i.opts.CAFile, problem, "it must contain CA certificates in PEM format")
	}
	for block, rest := pem.Decode(m.source[0]); block != nil; block, rest = pem.Decode(rest) {
		ca, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return badCA("could not parse a certificate: " + err.Error())
		}
		m.authorities = append(m.authorities, ca)
	}
	if len(m.authorities) == 0 {
		return badCA("contains no certificate")
	}
	m.clientCAs = m.authorities
	if m.cert, err = tls.X509KeyPair(m.source[1], m.source[2]); err != nil {
		return settingError(
			"pgha.tls.cert_file "+i.opts.CertFile, "could not load the certificate and its key: "+err.Error(),
			"pgha.tls.key_file must contain the unencrypted key of this certificate, and both must be in PEM format",
		)
	}
	return nil
}

// unusable explains why the operator's certificate failed verification.
func (i *Identity) unusable(leaf *x509.Certificate, err error) error {
	problem := err.Error()
	hint := "use a certificate of a CA in pgha.tls.ca_file, followed by its intermediate certificates"
	invalid, isInvalid := errors.AsType[x509.CertificateInvalidError](err)
	_, wrongName := errors.AsType[x509.HostnameError](err)
	switch {
	case time.Now().After(leaf.NotAfter):
		problem = "the certificate expired at " + leaf.NotAfter.UTC().Format(time.RFC3339)
		hint = "renew it, or correct the clock of this host"
	case isInvalid && invalid.Reason == x509.Expired:
		hint = "check the validity of the certificate and its CA, and the clock of this host"
	case isInvalid && invalid.Reason == x509.IncompatibleUsage:
		hint = "issue it with the extended key usages serverAuth and clientAuth"
	case wrongName:
		hint = "issue it with pgha.tls.member_name among its DNS names"
	}
	return settingError("pgha.tls.cert_file "+i.opts.CertFile, problem, hint)
}

// WriteFiles writes the CAs and the member's certificate and key into dir, for programs that read them from files. It
// replaces each file atomically, and only if its content differs.
func (i *Identity) WriteFiles(dir string) error {
	cert := i.current.Load().cert
	key, err := x509.MarshalPKCS8PrivateKey(cert.PrivateKey)
	if err != nil {
		return fmt.Errorf("could not encode the key: %w", err)
	}
	// The key comes first, because pgx takes the first block of sslkey whatever its type.
	member := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})
	for _, der := range cert.Certificate {
		member = append(member, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})...)
	}
	if err = os.MkdirAll(dir, 0o700); err == nil {
		err = errors.Join(writeFile(dir, CAFileName, i.CAPEM()), writeFile(dir, BundleFileName, i.BundlePEM()),
			writeFile(dir, MemberFileName, member))
	}
	if err != nil {
		return fmt.Errorf("could not write the certificates: %w", err)
	}
	return nil
}

func writeFile(dir, name string, data []byte) error {
	// The directory is not synced: every start writes the files again.
	return fsutil.ReplaceIfChanged(filepath.Join(dir, name), data, (*os.File).Sync)
}

package hostfile

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pki"
)

// renewBefore is the remaining lifetime below which the poolers' certificate is replaced.
const renewBefore = 365 * 24 * time.Hour

// PoolerCertificateFile returns the path of the poolers' certificate and key. One file holds both, so that they are
// replaced together.
func (h *Host) PoolerCertificateFile() string { return h.Path("pooler/tls.pem") }

// poolerCertificate returns the content of PoolerCertificateFile. It keeps the present pair if that is equivalent to a
// new one, or is the operator's own.
func (h *Host) poolerCertificate(present []byte) (string, error) {
	cert, key, err := pki.IssueServer(h.Secrets[0], "pgha pooler", h.PoolerNames, h.Former...)
	if err != nil {
		return "", err
	}
	fresh, err := tls.X509KeyPair(cert, key)
	if err != nil {
		return "", err
	}
	if pair, err := tls.X509KeyPair(present, present); err == nil {
		leaf := pair.Leaf
		equivalent := bytes.Equal(leaf.AuthorityKeyId, fresh.Leaf.AuthorityKeyId) &&
			time.Until(leaf.NotAfter) > renewBefore &&
			fmt.Sprint(leaf.DNSNames, leaf.IPAddresses) == fmt.Sprint(fresh.Leaf.DNSNames, fresh.Leaf.IPAddresses)
		if equivalent || !strings.HasPrefix(leaf.Issuer.CommonName, pki.PoolerIssuerPrefix) {
			return string(present), nil
		}
	}
	return string(cert) + string(key), nil
}

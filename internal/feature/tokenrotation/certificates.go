package tokenrotation

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/base/textfile"
	"github.com/pgha/pgha/internal/base/wait"
)

const (
	probeTimeout = 5 * time.Second
	// loadTimeout is how long one request waits for the programs to load the secret file.
	loadTimeout  = 30 * time.Second
	loadInterval = 500 * time.Millisecond
)

// changeSecret has the secret file changed, and verifies that the agent, PostgreSQL and etcd have loaded it.
func (s step) changeSecret(ctx context.Context) error {
	if err := callHelper(ctx, s.Request); err != nil {
		return err
	}
	want, err := pki.Load(pki.Options{SecretFile: SecretFile})
	if err != nil {
		return err
	}
	for until := time.Now().Add(loadTimeout); ; {
		if err = s.checkLoaded(ctx, want); err == nil || time.Now().After(until) || !wait.Sleep(ctx, loadInterval) {
			break
		}
	}
	if err != nil || s.conn == nil {
		return err
	}
	if _, err := s.conn.Exec(ctx, "SELECT pg_reload_conf()"); err != nil {
		return fmt.Errorf("could not reload PostgreSQL: %w", err)
	}
	return nil
}

func (s step) checkLoaded(ctx context.Context, want *pki.Identity) error {
	if !hasLoaded(s.Settings().Config.Pgha.TLS.Dir, want) {
		return errhint.With(errors.New("the agent has not loaded the secret file"), "check pghactl list")
	}
	if err := s.checkEtcd(ctx); err != nil {
		return errhint.With(fmt.Errorf("its etcd has not loaded the secret file: %w", err),
			"etcd restarts for that only while the other members have a majority; see journalctl -u pgha-etcd")
	}
	return nil
}

// hasLoaded reports whether the files for PostgreSQL in dir have the CAs and the issuer of want.
func hasLoaded(dir string, want *pki.Identity) bool {
	file := filepath.Join(dir, pki.MemberFileName)
	pair, err := tls.LoadX509KeyPair(file, file)
	trusted, _ := os.ReadFile(filepath.Join(dir, pki.CAFileName)) // a missing file differs
	return err == nil && bytes.Equal(trusted, want.CAPEM()) &&
		bytes.Equal(pair.Leaf.AuthorityKeyId, want.ServerConfig().Certificates[0].Leaf.AuthorityKeyId)
}

// checkEtcd connects to the local etcd as a holder of the new secret would and, after Drop, of each former one.
func (s step) checkEtcd(ctx context.Context) error {
	etcd := s.Settings().Config.Pgha.Etcd
	if !etcd.Enabled {
		return nil
	}
	secrets := s.Secret
	if s.Step == Trust { // etcd still has a certificate of an old one
		current, err := textfile.ReadFile(SecretFile)
		if err != nil {
			return err
		}
		secrets += " " + string(current)
	}
	if err := probe(ctx, etcd.AdvertiseClient, secrets); err != nil || s.Step != Drop {
		return err
	}
	former, err := textfile.ReadFile(SecretFile + pki.FormerSuffix)
	if err != nil {
		return err
	}
	for secret := range strings.FieldsSeq(string(former)) {
		err := probe(ctx, etcd.AdvertiseClient, secret+" "+s.Secret)
		if err == nil {
			return errors.New("it still accepts the old one")
		}
		if op, ok := errors.AsType[*net.OpError](err); !ok || op.Op != "remote error" { // not a TLS alert
			return err
		}
	}
	return nil
}

// probe requests etcd's version with a certificate of the first secret.
func probe(ctx context.Context, address, secrets string) error {
	identity, err := pki.Load(pki.Options{Secret: secrets})
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+address+"/version", nil)
	if err != nil {
		return err
	}
	transport := &http.Transport{TLSClientConfig: identity.ClientConfig(), DisableKeepAlives: true}
	resp, err := (&http.Client{Timeout: probeTimeout, Transport: transport}).Do(req)
	if err != nil {
		return err
	}
	return resp.Body.Close()
}

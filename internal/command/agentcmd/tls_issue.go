package agentcmd

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/command/setup"
	"github.com/pgha/pgha/internal/config"
)

// Names of the files that issueServerCertificate writes.
const (
	issuedCert = "tls.crt"
	issuedKey  = "tls.key"
	issuedCA   = "ca.crt"
)

func newTLSIssueCommand() *cobra.Command {
	var hosts []string
	var dir, user string
	cmd := &cobra.Command{
		Use:   "issue --hosts NAME,... --out DIR [CONFIG.yml]",
		Short: "Issue a certificate for a connection pooler",
		Long: `Writes tls.crt, tls.key and ca.crt into DIR, from the cluster secret. The certificate is valid for ten
years, and has a CA of its own, so it does not pass as a member's. ca.crt verifies PostgreSQL and
the poolers.

The secret is that of PGHA_CLUSTER_SECRET, PGHA_CLUSTER_SECRET_FILE or the configuration, which is
` + setup.DefaultConfig + ` by default.`,
		Example: "  pgha-agent tls issue --hosts db.example.com,10.0.0.5 --out /var/lib/postgresql/pooler-tls",
		Args:    cobra.MaximumNArgs(1),
		RunE: func(_ *cobra.Command, args []string) error {
			if err := dropPrivileges(user); err != nil {
				return err
			}
			secret := config.TLS{
				Secret:     config.NewSecret(os.Getenv("PGHA_CLUSTER_SECRET")),
				SecretFile: os.Getenv("PGHA_CLUSTER_SECRET_FILE"),
			}
			if len(args) > 0 || !secret.Enabled() {
				c, err := config.LoadClient(append(args, setup.DefaultConfig)[0], os.Environ())
				if err != nil {
					return withAccessHint(err)
				}
				secret = c.Pgha.TLS
			}
			return issueServerCertificate(secret, hosts, dir)
		},
	}
	cmd.Flags().StringSliceVar(&hosts, "hosts", nil, "names and IP addresses at which clients reach the server")
	cmd.Flags().StringVar(&dir, "out", "", "directory for the files")
	addUserFlag(cmd, &user)
	cmd.MarkFlagsOneRequired("hosts")
	cmd.MarkFlagsOneRequired("out")
	return cmd
}

func issueServerCertificate(t config.TLS, hosts []string, dir string) error {
	secret := t.Secret.Reveal()
	if t.SecretFile != "" {
		data, err := os.ReadFile(t.SecretFile)
		if err != nil {
			return withAccessHint(fmt.Errorf("could not read the cluster secret: %w", err))
		}
		secret = string(data)
	}
	if secret == "" {
		return errhint.With(errors.New("the cluster has no secret"),
			"with your own CA, have that CA issue the certificate")
	}
	identity, err := pki.Load(pki.Options{Secret: secret})
	if err != nil {
		return err
	}
	cert, key, err := pki.IssueServer(secret, "pgha pooler", hosts)
	if err != nil {
		return err
	}
	if err = os.MkdirAll(dir, 0o700); err == nil {
		write := func(name string, data []byte) error { return os.WriteFile(filepath.Join(dir, name), data, 0o600) }
		err = errors.Join(write(issuedKey, key), write(issuedCert, cert), write(issuedCA, identity.BundlePEM()))
	}
	if err != nil {
		return errhint.With(fmt.Errorf("could not write the certificate: %w", err),
			"user %s must be able to write to %s", currentUser(), dir)
	}
	return nil
}

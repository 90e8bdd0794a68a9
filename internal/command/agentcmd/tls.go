package agentcmd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/api/memberkey"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/base/textfile"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature/security"
	"github.com/pgha/pgha/internal/hostfile"
)

// loadIdentity loads the certificate of pgha.tls, if it is set, and writes the files for PostgreSQL.
func loadIdentity(c *config.Config) (*pki.Identity, error) {
	identity, err := c.Identity()
	if identity == nil {
		return nil, err
	}
	security.RestoreNames(identity, c.Pgha.TLS.Dir)
	if err := identity.WriteFiles(c.Pgha.TLS.Dir); err != nil {
		// A full disk must not keep the agent from starting. The renewal service retries and reports the error.
		if _, missing := os.Stat(filepath.Join(c.Pgha.TLS.Dir, pki.MemberFileName)); missing != nil {
			return nil, err
		}
	}
	return identity, nil
}

// memberCAFile returns the file with which PostgreSQL verifies the servers of other members, or "".
func memberCAFile(t config.TLS) string {
	if !t.Required() || !t.ForPostgreSQL() {
		return ""
	}
	return filepath.Join(t.Dir, pki.CAFileName)
}

// withStartedTLS returns c with the pgha.tls section that is in effect, which changes only when the agent restarts.
func (p *parts) withStartedTLS(c *config.Config) *config.Config {
	kept := *c
	kept.Pgha.TLS = p.started.Pgha.TLS
	return &kept
}

// refreshIdentity renews the certificate of a long-running helper process until ctx ends. identity may be nil.
func refreshIdentity(ctx context.Context, identity *pki.Identity, log *zap.Logger) {
	for failed := false; identity != nil && wait.Sleep(ctx, pki.RefreshInterval); {
		_, err := identity.Refresh()
		if err != nil && !failed {
			log.Warn("could not reload the TLS certificate; still using the previous one",
				zap.String("error", errhint.Text(err)))
		}
		failed = err != nil
	}
}

func newTLSCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "tls",
		Short: "Create a cluster secret or a pooler's certificate, or print the CA certificate",
	}
	cmd.AddCommand(newTLSSecretCommand(), newTLSIssueCommand(), &cobra.Command{
		Use:   "ca [CONFIG.yml]",
		Short: "Print the CA certificates with which clients verify PostgreSQL and poolers",
		Long: `Prints the CA certificates of the members and of the poolers, in PEM format. They are not secret, and
are the same on all members. The default configuration is ` + hostfile.DefaultConfig + `.`,
		Example: `  pgha-agent tls ca > ca.crt
  psql "host=db1 user=app sslmode=verify-full sslrootcert=ca.crt"`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			path := append(args, hostfile.DefaultConfig)[0]
			c, err := config.LoadClient(path, os.Environ())
			if err != nil {
				return err
			}
			identity, err := c.Identity()
			if err != nil {
				return err
			} else if identity == nil {
				return errhint.With(fmt.Errorf("pgha.tls is not set in %s", path),
					"set pgha.tls.secret_file on all members")
			}
			_, err = cmd.OutOrStdout().Write(identity.BundlePEM())
			return err
		},
	})
	return cmd
}

func newTLSSecretCommand() *cobra.Command {
	var fromPassword bool
	var cluster string
	cmd := &cobra.Command{
		Use:   "secret",
		Short: "Print a new cluster secret",
		Long: `Prints a random secret for pgha.tls.secret_file. All members of a cluster need the same secret.

With --from-password, the secret is derived from the password on standard input and the name of the
cluster, so every member gets the same result. It is only as strong as the password.`,
		Example: `  (umask 027; pgha-agent tls secret > /etc/pgha/cluster.secret)
  pgha-agent tls secret --from-password --cluster main < password.txt`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			secret := pki.NewSecret()
			if fromPassword {
				text, err := textfile.Read(cmd.InOrStdin())
				if err != nil {
					return fmt.Errorf("could not read the password: %w", err)
				}
				password := strings.TrimRight(string(text), "\r\n")
				if password == "" {
					return errhint.With(errors.New("--from-password: standard input is empty"),
						"pipe the password into this command")
				}
				if strings.TrimSpace(password) != password { // existing clusters depend on the result
					cmd.PrintErrln("warning: the password begins or ends with white space, which changes the secret")
				}
				if pki.Guessable(password) {
					cmd.PrintErrf(
						"warning: the password is too weak for a cluster secret, which needs %d random characters\n",
						pki.MinSecretLength,
					)
				}
				secret = pki.SecretFromPassword(password, cluster)
			}
			_, err := fmt.Fprintln(cmd.OutOrStdout(), secret)
			return err
		},
	}
	cmd.Flags().BoolVar(&fromPassword, "from-password", false, "derive the secret from a password on standard input")
	cmd.Flags().StringVar(&cluster, "cluster", "", "with --from-password: name (scope) of the cluster")
	cmd.MarkFlagsRequiredTogether("from-password", "cluster")
	return cmd
}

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
` + hostfile.DefaultConfig + ` by default.`,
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
				c, err := config.LoadClient(append(args, hostfile.DefaultConfig)[0], os.Environ())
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
		data, err := textfile.ReadFile(t.SecretFile)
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

// memberKeys holds the keys with which this member proves its membership. It is not safe for concurrent use.
type memberKeys struct {
	ring     *memberkey.Ring
	password string
	openRing func(password string) *memberkey.Ring
}

// open returns the keys at startup. It derives a new key first, because the timeouts of the first requests, such as
// the probe for a duplicate name, must not include that.
func (k *memberKeys) open(c *config.Config, log *zap.Logger) *memberkey.Ring {
	k.openRing = func(password string) *memberkey.Ring {
		return memberkey.Open(c.Pgha.StateDir, password, c.Scope, func(err error) {
			log.Warn("could not save the member key; change the replication password on all members at once",
				zap.Error(err))
		})
	}
	k.password = c.MemberPassword()
	k.ring = k.openRing(k.password)
	k.ring.Prepare()
	return k.ring
}

// reload returns the keys for a reloaded configuration. It derives a new key first, so that no request waits for that.
func (k *memberKeys) reload(c *config.Config) *memberkey.Ring {
	if password := c.MemberPassword(); password != k.password {
		k.password, k.ring = password, k.openRing(password)
		k.ring.Prepare()
	}
	return k.ring
}

// inEffect returns a reloaded configuration with the sections of the startup that change only with a restart.
func (p *parts) inEffect(reloaded *config.Config) *config.Config {
	c := *reloaded
	c.Pgha = p.started.Pgha
	return &c
}

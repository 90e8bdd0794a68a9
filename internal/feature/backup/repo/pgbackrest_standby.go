package repo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// PrimaryServer is a Tool that can back up a standby, with the help of the primary.
type PrimaryServer interface {
	// ServePrimary gives a standby access to the local primary while it calls use. A failure of the server cancels use.
	ServePrimary(ctx context.Context, o ServerOptions, use func(context.Context, Primary) error) error
}

// ServerOptions describes pgBackRest's TLS server.
type ServerOptions struct {
	// The server listens on the address Listen, and the standby connects to Host.
	Listen, Host string
	Port         int
	// KeyPair holds the key and a certificate for Host, in PEM format.
	KeyPair []byte
	// Client is the common name of the only member certificate that is admitted.
	Client string
}

// Primary describes a running server to the standby. It contains no secret.
type Primary struct {
	Host      string `json:"host"`
	Port      int    `json:"port"`
	ConfigDir string `json:"config_dir"`
	DataDir   string `json:"data_dir"`
	// With these, the server connects to its PostgreSQL.
	PostgresPort string `json:"postgres_port"`
	User         string `json:"user"`
	Database     string `json:"database"`
}

func (p *pgBackRest) ServePrimary(
	ctx context.Context, o ServerOptions, use func(context.Context, Primary) error,
) error {
	// Newer versions of pgBackRest wait for many minutes if the port is in use.
	listener, err := (&net.ListenConfig{}).Listen(ctx, "tcp", net.JoinHostPort(o.Listen, strconv.Itoa(o.Port)))
	if err != nil {
		return fmt.Errorf("could not open the leader's pgha.backup_port: %w", err)
	}
	_ = listener.Close() // it has no connections
	env, err := p.local.ClientEnv(ctx)
	if err != nil {
		return fmt.Errorf("could not connect to PostgreSQL: %w", err)
	}
	variables := map[string]string{}
	for _, variable := range env {
		name, value, _ := strings.Cut(variable, "=")
		variables[name] = value
	}
	keys := filepath.Join(p.local.TLSDir, "backup-server.pem")
	if err := fsutil.Replace(keys, o.KeyPair, nil); err != nil {
		return fmt.Errorf("could not write the certificate for pgbackrest: %w", err)
	}
	defer func() { _ = os.Remove(keys) }() // the next backup replaces it
	ctx, cancel := context.WithCancelCause(ctx)
	exited := make(chan struct{})
	defer func() {
		cancel(nil)
		<-exited
	}()
	go func() {
		defer close(exited)
		cancel(cmp.Or(p.runOnce(ctx, proc.Cmd{Limited: true, Env: env, Args: []string{
			"server", "--tls-server-address=" + o.Listen, "--tls-server-port=" + strconv.Itoa(o.Port),
			"--tls-server-ca-file=" + filepath.Join(p.local.TLSDir, pki.CAFileName),
			"--tls-server-cert-file=" + keys, "--tls-server-key-file=" + keys,
			"--tls-server-auth=" + o.Client + "=" + p.stanza(),
		}}), errors.New("pgbackrest server exited")))
	}()
	return use(ctx, Primary{
		Host: o.Host, Port: o.Port, ConfigDir: p.local.Dir, DataDir: p.local.DataDir,
		PostgresPort: variables["PGPORT"], User: variables["PGUSER"], Database: variables["PGDATABASE"],
	})
}

const (
	// serverTimeout limits the wait for the primary's server, which a firewall may block.
	serverTimeout = 20 * time.Second
	serverRetry   = 100 * time.Millisecond
)

// await waits until the server accepts connections.
func (p Primary) await(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, serverTimeout)
	defer cancel()
	for {
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", net.JoinHostPort(p.Host, strconv.Itoa(p.Port)))
		if err == nil {
			return conn.Close()
		}
		if !wait.Sleep(ctx, serverRetry) {
			return fmt.Errorf("could not connect to the leader's pgha.backup_port: %w", err)
		}
	}
}

// standbyOptions returns the options with which the command backup copies the local standby, which is pg1.
func (p *pgBackRest) standbyOptions(primary Primary) []string {
	keys := filepath.Join(p.local.TLSDir, pki.MemberFileName)
	options := []string{
		"--pg2-host-type=tls", "--pg2-host=" + primary.Host, "--pg2-host-port=" + strconv.Itoa(primary.Port),
		"--pg2-host-ca-file=" + filepath.Join(p.local.TLSDir, pki.CAFileName),
		"--pg2-host-cert-file=" + keys, "--pg2-host-key-file=" + keys, "--pg2-host-config-path=" + primary.ConfigDir,
		"--pg2-path=" + primary.DataDir, "--pg2-port=" + primary.PostgresPort, "--pg2-database=" + primary.Database,
	}
	if primary.User != "" {
		options = append(options, "--pg2-user="+primary.User)
	}
	return options
}

// Package setup implements "pgha-agent init", which writes the configuration of one member of a new cluster.
//
// All hosts get the same list of hosts and the same token. The first host generates the token and prints the command
// for the others. Setup never contacts another host, never overwrites a configuration and never deletes data.
package setup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// Default values of Options.
const (
	DefaultOutput  = "/etc/pgha/pgha.yml"
	DefaultCluster = "main"
	DefaultPort    = 5432
)

const (
	restPort       = 8008
	etcdClientPort = 2379
	etcdPeerPort   = 2380
	baseDir        = "/var/lib/pgha"
	secretFileName = "cluster.secret"
)

// Options holds the flags of "pgha-agent init". Empty strings and a zero PGVersion are detected or generated.
type Options struct {
	Hosts           []string // addresses of all members; the first one creates the etcd cluster
	Token           string   // empty on the first host; "-" reads it from standard input
	Address         string   // the entry of Hosts that is this host
	Name            string
	Cluster         string
	Port            int // of PostgreSQL
	PGVersion       int // major version
	BinDir          string
	DataDir         string
	SynchronousMode string // empty selects the default for the number of hosts
	Output          string // path of the configuration file
	DryRun          bool   // print the configuration and change nothing
}

// Console is the standard input and output of the command.
type Console struct {
	In          io.Reader
	Out         io.Writer // the result
	Err         io.Writer // prompts
	Interactive bool      // In is a terminal
}

// flagError reports an invalid or missing flag. value is empty if the flag is missing or is a secret.
func flagError(flag, value, problem, hint string) error {
	name := "--" + flag
	if value != "" {
		name += " " + strconv.Quote(value)
	}
	return errhint.With(errors.New(name+": "+problem), "%s", hint)
}

// machine holds the facts about this host that the configuration depends on.
type machine struct {
	hostname    string
	addresses   []netip.Addr // of the network interfaces
	lookup      func(ctx context.Context, host string) ([]netip.Addr, error)
	binPatterns []string // directories in which PostgreSQL may be installed
	// postgres runs the programs in place of root, because they may belong to that user. It is nil for other users.
	postgres *syscall.Credential
}

func inspectMachine() (machine, error) {
	m := machine{
		lookup: func(ctx context.Context, host string) ([]netip.Addr, error) {
			return net.DefaultResolver.LookupNetIP(ctx, "ip", host)
		},
		binPatterns: []string{"/usr/lib/postgresql/*/bin", "/usr/pgsql-*/bin", "/usr/local/pgsql/bin", "/usr/bin"},
	}
	var err error
	if m.postgres, err = proc.Unprivileged(); err != nil {
		return m, errhint.With(err, "install the PostgreSQL server package")
	}
	addrs, err := net.InterfaceAddrs()
	if err != nil {
		return m, fmt.Errorf("could not list the network addresses of this host: %w", err)
	}
	for _, a := range addrs {
		if prefix, err := netip.ParsePrefix(a.String()); err == nil {
			m.addresses = append(m.addresses, prefix.Addr())
		}
	}
	if m.hostname, err = os.Hostname(); err != nil {
		return m, fmt.Errorf("could not get the host name: %w", err)
	}
	return m, nil
}

// Run validates the options, prompts for missing ones on a terminal, writes the configuration file and prints the
// next steps. All checks run before the first change to the host.
func Run(ctx context.Context, o Options, console Console) error {
	m, err := inspectMachine()
	if err != nil {
		return err
	}
	if !o.DryRun {
		if err := checkOutput(o.Output); err != nil {
			return err
		}
	}
	if err := complete(ctx, &o, m, console); err != nil {
		return err
	}
	p, err := newPlan(ctx, o, m)
	if err != nil {
		return err
	}
	text := p.configuration()
	if _, err := config.Parse(o.Output, text, nil); err != nil {
		return fmt.Errorf("these flags do not result in a valid configuration:\n%w", err)
	}
	if o.DryRun {
		_, err := console.Out.Write(text)
		return err
	}
	if err := apply(ctx, p, text, console.Out); err != nil {
		return err
	}
	_, err = io.WriteString(console.Out, p.nextSteps())
	return err
}

func checkOutput(path string) error {
	dir := filepath.Dir(path)
	for _, file := range []string{path, filepath.Join(dir, secretFileName), filepath.Join(dir, pki.CAFileName)} {
		if _, err := os.Lstat(file); err == nil {
			return flagError("output", path, file+" already exists and is never overwritten",
				"move it away to start again, or use --dry-run to print a new configuration")
		}
	}
	return nil
}

// writeFiles creates the secret, the CA certificate and the configuration. It returns a function that removes them.
// After an error none of them is left.
func writeFiles(p *plan, text []byte, group int) (remove func() error, _ error) {
	identity, err := pki.Load(pki.Options{Secret: p.token.String()})
	if err != nil {
		return nil, err
	}
	var written []string
	remove = func() (err error) {
		for _, path := range written {
			err = errors.Join(err, os.Remove(path))
		}
		return err
	}
	for _, f := range []struct {
		path string
		text []byte
		mode os.FileMode
	}{
		{p.SecretFile, []byte(p.token.String() + "\n"), 0o640}, {p.CAFile, identity.BundlePEM(), 0o644}, {p.Output, text, 0o640},
	} {
		if err := createFile(f.path, f.text, f.mode, group); err != nil {
			return nil, errors.Join(err, remove())
		}
		written = append(written, f.path)
	}
	return remove, nil
}

func apply(ctx context.Context, p *plan, text []byte, out io.Writer) error {
	group, err := postgresGroup()
	if err != nil {
		return err
	}
	if err := checkEmpty(p); err != nil {
		return err
	}
	unused, err := unusedDebianClusters(ctx, p.Port)
	if err != nil {
		return err
	}
	if err := checkPorts(ctx, p, len(unused) > 0); err != nil {
		return err
	}
	remove, err := writeFiles(p, text, group)
	if err != nil {
		return errhint.With(fmt.Errorf("could not write the configuration: %w", err),
			"run this command as root, or set --output")
	}
	for _, c := range unused {
		if err := c.disable(ctx); err != nil {
			return errors.Join(err, remove()) // so that the command can be repeated
		}
		fmt.Fprintf(out, "Stopped and disabled the empty PostgreSQL cluster %s, which used port %d.\n"+
			"Its files remain in %s.\n\n", c, p.Port, c.dataDir)
	}
	return nil
}

// postgresGroup returns the group that must be able to read the configuration, or -1 if the caller is not root and
// the file keeps the caller's group.
func postgresGroup() (int, error) {
	if os.Geteuid() != 0 {
		return -1, nil
	}
	u, err := user.Lookup("postgres")
	if err != nil {
		return 0, errhint.With(fmt.Errorf("could not find the user postgres: %w", err),
			"install the PostgreSQL server package")
	}
	return strconv.Atoi(u.Gid)
}

// checkEmpty refuses existing data, which would not match the new passwords or could belong to another cluster.
func checkEmpty(p *plan) error {
	if hasFiles(p.DataDir) {
		return flagError("data-dir", p.DataDir, "the directory is not empty",
			"choose an empty directory; to manage an existing server, run pgha-agent --generate-config instead")
	}
	if hasFiles(p.EtcdDir) {
		return errhint.With(fmt.Errorf("%s contains etcd data from an earlier installation", p.EtcdDir),
			"restore the configuration file of that installation, or move the directory away")
	}
	return nil
}

func hasFiles(dir string) bool {
	entries, _ := os.ReadDir(dir) // the agent creates a missing directory and reports an unreadable one
	for _, e := range entries {
		if e.Name() != "lost+found" {
			return true
		}
	}
	return false
}

// checkPorts verifies that the member's ports are free. If freed is true, PostgreSQL's port is about to be released.
func checkPorts(ctx context.Context, p *plan, freed bool) error {
	for _, need := range []struct {
		port          int
		purpose, hint string
	}{
		{p.Port, "PostgreSQL", "stop the server that uses it, or choose another port with --port"},
		{restPort, "the REST API", "stop the program that uses it, for example Patroni"},
		{etcdClientPort, "the embedded etcd", "stop the program that uses it, for example another etcd"},
		{etcdPeerPort, "the embedded etcd", "stop the program that uses it, for example another etcd"},
	} {
		if need.port == p.Port && freed {
			continue
		}
		l, err := new(net.ListenConfig).Listen(ctx, "tcp", ":"+strconv.Itoa(need.port))
		if err != nil {
			return errhint.With(fmt.Errorf("port %d is not available for %s: %w", need.port, need.purpose, err),
				"%s", need.hint)
		}
		_ = l.Close()
	}
	return nil
}

// createFile fails if the file exists.
func createFile(path string, text []byte, mode os.FileMode, group int) error {
	dir := filepath.Dir(path)
	if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) {
		// Chmod overrides a strict umask, which would lock the user postgres out.
		if err := errors.Join(os.MkdirAll(dir, 0o755), os.Chmod(dir, 0o755)); err != nil { //nolint:gosec // see above
			return err
		}
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(text)
	if err = errors.Join(err, f.Chown(-1, group), f.Chmod(mode), f.Sync(), f.Close()); err != nil {
		return errors.Join(err, os.Remove(path))
	}
	return nil
}

func splitHosts(list string) []string {
	return strings.FieldsFunc(list, func(r rune) bool { return r == ',' || r == ' ' })
}

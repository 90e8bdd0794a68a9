// Package setup implements "pgha-agent init", which configures and starts one member, with its pooler and backups.
//
// The first host generates a token, which carries the secret and the cluster-wide choices to the others. All checks run
// before the first change. The secret and the configuration are written first, so a second run completes an interrupted
// one. The token is not stored: a later run builds it from the secret and the cluster's current hosts and settings.
// Setup never changes another host's files, never discards a setting and never deletes data.
package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// DefaultConfig is the configuration file that the systemd units read.
const DefaultConfig = "/etc/pgha/pgha.yml"

const (
	defaultCluster = "main"
	baseDir        = "/var/lib/pgha"
	secretFileName = "cluster.secret"
)

// Choices holds the options that are equal on all members. Their JSON form is part of the token.
type Choices struct {
	// Adopted is the system identifier of the server from which the cluster was made, or "". Needs is set with it.
	Adopted string `json:"y,omitempty"`
	Needs   *needs `json:"n,omitempty"`

	Hosts           []string `json:"h"` // addresses of the etcd members; the first one creates the etcd cluster
	Cluster         string   `json:"c"`
	Port            int      `json:"p"` // of PostgreSQL
	PGVersion       int      `json:"v"` // major version
	SynchronousMode string   `json:"s"`
	Pooler          bool     `json:"o,omitempty"`
	Backup          string   `json:"b,omitempty"` // directory or bucket URL
	// BackupOptions holds further options of pgBackRest for that repository, which may be secrets.
	BackupOptions map[string]string `json:"e,omitempty"`

	VIP     string `json:"i,omitempty"` // virtual IP address for clients
	DNSName string `json:"d,omitempty"` // name of a load balancer
	// AppVerifier is the SCRAM verifier of the role app. It is empty in an adopted or restored cluster.
	AppVerifier string `json:"a,omitempty"`
	// Former holds the secrets that rotations have replaced, for the clients that still have their CA certificates.
	Former []string `json:"f,omitempty"`
	// storedClients holds the cluster's settings before this run. It is not part of the token.
	storedClients config.Clients

	// WitnessHost is the one of Hosts that runs only etcd, or "".
	WitnessHost string `json:"w,omitempty"`
}

// Options holds the flags of "pgha-agent init". Zero values come from the token, are detected, or have a default.
type Options struct {
	Choices
	Adopt              bool // take over the server that runs on this host
	ReplaceCertificate bool // of the adopted server
	Force              bool // do not ask for confirmation

	// Witness makes the last of Hosts a witness or, with Join, this host.
	Witness bool

	Replace []string // lost members that a joining host removes without a question

	Token   string // empty on the first host; "-" reads it from standard input
	Join    bool   // the cluster is already running
	Address string // at which the others reach this host
	Name    string
	Site    string
	BinDir  string
	DataDir string
	Config  string // path of the configuration file
	Format  string // "text" or "json"
	NoStart bool   // do not enable or start the units
	DryRun  bool   // print the configuration and change nothing

	Restore        bool   // recreate a lost cluster from Backup
	ToTime         string // recovery target of Restore; empty for the end of the archive
	EncryptBackups bool
}

// Console is the standard input and output of the command.
type Console struct {
	In          io.Reader
	Out         io.Writer // the result
	Err         io.Writer // prompts and progress
	Interactive bool      // In is a terminal

	interrupts chan os.Signal // a signal on it ends the process
}

// ProcessConsole returns the Console for the standard input of this process. From then on, an interrupt prints how to
// continue, and exits at once, because the commands can resume after any step.
func ProcessConsole(out, errOut io.Writer) Console {
	_, notTerminal := unix.IoctlGetTermios(int(os.Stdin.Fd()), unix.TCGETS)
	c := Console{In: os.Stdin, Out: out, Err: errOut, Interactive: notTerminal == nil, interrupts: make(chan os.Signal, 1)}
	c.acceptInterrupts()
	go func() {
		number, _ := (<-c.interrupts).(syscall.Signal)
		fmt.Fprintln(os.Stderr, "\npgha-agent: interrupted; to continue, repeat the same command")
		os.Exit(128 + int(number)) //nolint:forbidigo // replaces the default action of the signal
	}()
	return c
}

func (c Console) acceptInterrupts() {
	if c.interrupts != nil {
		signal.Notify(c.interrupts, syscall.SIGINT, syscall.SIGTERM)
	}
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
	environ     []string
	addresses   []netip.Addr // of the network interfaces
	lookup      func(ctx context.Context, host string) ([]netip.Addr, error)
	binPatterns []string // directories in which PostgreSQL may be installed
	// postgres runs the programs in place of root, because they may belong to that user. It is nil for other users.
	postgres *syscall.Credential
}

func inspectMachine() (machine, error) {
	m, err := inspectNetwork()
	if err != nil {
		return m, err
	}
	if m.postgres, err = proc.Unprivileged(); err != nil {
		return m, errhint.With(err, "install the PostgreSQL server package")
	}
	return m, nil
}

// inspectNetwork is like inspectMachine for a host without PostgreSQL.
func inspectNetwork() (machine, error) {
	m := machine{
		environ: os.Environ(),
		lookup: func(ctx context.Context, host string) ([]netip.Addr, error) {
			return net.DefaultResolver.LookupNetIP(ctx, "ip", host)
		},
		binPatterns: []string{"/usr/lib/postgresql/*/bin", "/usr/pgsql-*/bin", "/usr/local/pgsql/bin", "/usr/bin"},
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

// Run validates the options, prompts for missing ones on a terminal, sets up what this host lacks and prints the token
// and the connection strings. On a configured host, it only prints unless o has Hosts, Token, Pooler, Join or
// an address for clients.
func Run(ctx context.Context, o Options, console Console) error {
	if o.Format != "text" && o.Format != "json" {
		return flagError("output", o.Format, "unknown format", "use text or json; --config sets the path of the file")
	}
	if err := cmp.Or(o.validateClients(), o.checkRestoreFlags()); err != nil {
		return err
	}
	switch witness, err := o.isWitness(ctx, console); {
	case err != nil:
		return err
	case witness:
		return runWitness(ctx, o, console)
	case o.adopts():
		return runAdoption(ctx, o, console)
	}
	p, err := prepare(ctx, o, console)
	if err != nil {
		return err
	}
	text := p.configuration()
	if _, err := config.Parse(p.Config, text, nil); err != nil {
		return fmt.Errorf("these flags do not result in a valid configuration:\n%w", err)
	}
	if o.DryRun {
		_, err := console.Out.Write(text)
		return err
	}
	var changes []change
	if p.existing == nil || len(o.Hosts) > 0 || o.Token != "" || o.Pooler || o.Join || o.changesClients() {
		if changes, err = p.changes(ctx, console.Err); err != nil {
			return err
		}
		if err := p.confirmSeat(console); err != nil {
			return err
		}
		changes = slices.Concat(p.removals(ctx, console.Err), changes, p.seatChanges(ctx))
	}
	if err := p.confirmRestore(ctx, console); err != nil {
		return err
	}
	if err := p.apply(changes, console); err != nil {
		return err
	}
	if o.Format == "json" {
		return p.printJSON(console.Out, changes)
	}
	_, err = io.WriteString(console.Out, p.nextSteps())
	return err
}

// apply makes the changes in order, and reports those that have a text.
func (p *plan) apply(changes []change, console Console) error {
	for _, c := range changes {
		if err := c.apply(); err != nil {
			return errhint.With(err, "fix the cause and repeat the command as root; it continues with this step")
		}
		if p.Format == "text" && c.text != "" {
			fmt.Fprintln(console.Out, c.text)
		}
	}
	return nil
}

func prepare(ctx context.Context, o Options, console Console) (*plan, error) {
	m, err := inspectMachine()
	if err != nil {
		return nil, err
	}
	if o.Config, err = filepath.Abs(o.Config); err != nil {
		return nil, flagError("config", "", err.Error(), "use an absolute path")
	}
	if len(o.Replace) > 0 && !o.Join {
		return nil, flagError("replace", o.Replace[0], "requires --join", joinHint)
	}
	_, err = os.Lstat(o.Config)
	isNew := errors.Is(err, fs.ErrNotExist)
	if isNew || o.Token == "-" {
		if err := complete(ctx, &o, m, console); err != nil {
			return nil, err
		}
	}
	if isNew {
		return newPlan(ctx, o, m)
	}
	p, err := existingPlan(o)
	if err != nil {
		return nil, err
	}
	p.findAppRole(ctx, m)
	return p, p.followCluster(ctx, m)
}

func splitHosts(list string) []string {
	return strings.FieldsFunc(list, func(r rune) bool { return r == ',' || r == ' ' })
}

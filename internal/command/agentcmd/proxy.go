package agentcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/deploy/haproxy"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/command/logging"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature/monitor"
	"github.com/pgha/pgha/internal/feature/versioncheck"
)

type proxyFlags struct {
	haproxy.Setup
	members                  []string
	scope, caFile, dir, user string
	stateDir                 string
	agentPort                int
	logConnections           bool
}

func newProxyCommand() *cobra.Command {
	var f proxyFlags
	cmd := &cobra.Command{
		Use:   "proxy --members HOST:PORT,... --scope NAME --ca-file FILE",
		Short: "Run HAProxy with routes to the primary and the standbys",
		Long: `Runs HAProxy with pgha's configuration, for clients and poolers. "pgha-agent init" sets it up.
It starts with --members, and follows the members that their agents report, without a restart. It
has space for five more than --members lists. It needs no credentials.

Each flag can also be set by the environment variable in brackets. If the round-trip time to a
member can exceed 150 ms, set the variable CONNECT_TIMEOUT, for example to 200ms.`,
		Example:       "  pgha-agent proxy --members db1:5432,db2:5432,db3:5432 --scope main --ca-file /etc/pgha/ca.crt",
		Args:          cobra.NoArgs,
		SilenceErrors: true, SilenceUsage: true,
	}
	flags := cmd.Flags()
	flags.StringSliceVar(&f.members, "members", nil, "addresses of the members' PostgreSQL")
	flags.IntVar(&f.agentPort, "agent-port", 8008, "port of their REST API")
	flags.StringVar(&f.scope, "scope", "", "name of the cluster")
	flags.StringVar(&f.caFile, "ca-file", "", "CA that verifies the agents")
	flags.StringVar(&f.Primary, "listen", "", "for clients of the primary, such as *:5000")
	flags.StringVar(&f.Replicas, "read-listen", "", "for clients of the standbys")
	flags.StringVar(&f.Health, "health-listen", "", "for GET /live and /primary")
	flags.StringVar(&f.Stats, "metrics-listen", "", "for GET /metrics, without a login")
	flags.StringVar(&f.PooledPrimary, "primary", "127.0.0.1:5003", "for the pooler of writes")
	flags.StringVar(&f.PooledReplicas, "replicas", "127.0.0.1:5004", "for the pooler of reads")
	flags.IntVar(&f.MaxPooled, "max-server-connections", 0, "of each pooler")
	flags.StringVar(&f.dir, "dir", "/run/pgha-proxy", "for generated files")
	flags.StringVar(&f.stateDir, "state-dir", "", "saves the members for the next start")
	flags.BoolVar(&f.logConnections, "log-connections", false, "log each client's address")
	variables := map[string]string{
		"state-dir": "STATE_DIRECTORY",
		"members":   "PGHA_PROXY_MEMBERS", "agent-port": "PGHA_PROXY_AGENT_PORT", "scope": "PGHA_PROXY_SCOPE",
		"dir":     "PGHA_PROXY_DIR",
		"ca-file": "PGHA_TLS_CA_FILE", "primary": "PGHA_POOLER_SERVER", "replicas": "PGHA_POOLER_READ_SERVER",
		"listen": "PGHA_PROXY_LISTEN", "read-listen": "PGHA_PROXY_READ_LISTEN",
		"health-listen": "PGHA_PROXY_HEALTH_LISTEN", "log-connections": "PGHA_PROXY_LOG_CONNECTIONS",
		"metrics-listen": "PGHA_PROXY_METRICS_LISTEN", "max-server-connections": maxServersVariable,
	}
	for flag, variable := range variables {
		flags.Lookup(flag).Usage += " [" + variable + "]"
	}
	addUserFlag(cmd, &f.user)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if err := errors.Join(setFromEnvironment(cmd, variables), dropPrivileges(f.user)); err != nil {
			return err
		}
		setMaxProcs(false)
		ctx, stop := signal.NotifyContext(cmd.Context(), syscall.SIGTERM, syscall.SIGINT)
		defer stop()
		return runProxy(ctx, f)
	}
	return cmd
}

// poller validates the flags that describe the cluster.
func (f proxyFlags) poller() (*clusterPoller, error) {
	if len(f.members) == 0 || f.scope == "" || f.caFile == "" {
		return nil, errhint.With(errors.New("--members, --scope and --ca-file are required"),
			"on a member's host, pgha-agent init sets them up")
	}
	var agents []string
	for _, member := range f.members {
		host, port, _ := net.SplitHostPort(member)
		if _, err := strconv.ParseUint(port, 10, 16); err != nil || host == "" {
			return nil, fmt.Errorf("invalid value %q for --members: expected host:port, such as 10.0.0.1:5432", member)
		}
		agents = append(agents, net.JoinHostPort(host, strconv.Itoa(f.agentPort)))
	}
	poller, err := newClusterPoller("https://"+agents[0], f.scope, f.caFile, pki.DerivedMemberName)
	if err == nil {
		poller.known = agents
	}
	return poller, err
}

// bindAddress returns the arguments of HAProxy's "bind" for an address. The host "*" stands for all addresses, of both
// IP versions if the kernel has IPv6.
func bindAddress(address string) string {
	if port, all := strings.CutPrefix(address, "*:"); all && hasIPv6() {
		return ":::" + port + " v4v6"
	}
	return address
}

func hasIPv6() bool {
	fd, err := syscall.Socket(syscall.AF_INET6, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	return err == nil && syscall.Close(fd) == nil
}

// runProxy runs HAProxy until it exits, which is an error, or until ctx ends.
func runProxy(ctx context.Context, f proxyFlags) error {
	var saved string
	if f.stateDir != "" && len(f.members) > 0 {
		saved = filepath.Join(f.stateDir, "members")
		f.members = slices.Compact(slices.Sorted(slices.Values(append(config.ReadAddresses(saved), f.members...))))
	}
	poller, err := f.poller()
	if err != nil {
		return err
	}
	log := logging.NewStderr(config.Log{})
	defer logging.Flush(log)
	slots := newProxySlots(newAddressSyncer(filepath.Join(f.dir, "haproxy.sock"), log), f.members)
	slots.restore(saved)
	f.Servers = slots.servers(f.agentPort)
	var addresses []string
	for _, address := range []*string{&f.Primary, &f.Replicas, &f.PooledPrimary, &f.PooledReplicas, &f.Health, &f.Stats} {
		addresses = append(addresses, *address)
		*address = bindAddress(*address)
	}
	f.Quiet, f.MaxClients = !f.logConnections, clientLimit(haproxy.FilesPerClient)
	path, err := haproxy.Write(f.dir, f.Setup)
	if err != nil {
		return errhint.With(fmt.Errorf("could not write the configuration: %w", err),
			"--dir must exist and be writable by this user")
	}
	runtime.LockOSThread() // the kernel sends Pdeathsig when this thread ends
	defer runtime.UnlockOSThread()
	cmd := exec.CommandContext(ctx, versioncheck.FindDaemon("haproxy"), "-db", "-f", path) //nolint:forbidigo // HAProxy has no state
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
	if err := cmd.Start(); err != nil {
		return errhint.With(fmt.Errorf("could not start HAProxy: %w", err), "install the package haproxy")
	}
	running, cancel := context.WithCancel(ctx)
	go func() {
		_ = cmd.Wait() // cmd.ProcessState has the result
		cancel()
	}()
	slots.follow(running, poller)
	if ctx.Err() == nil {
		exited := errhint.With(fmt.Errorf("HAProxy has exited unexpectedly: %s", cmd.ProcessState),
			"its own messages above give the reason")
		return cmp.Or(monitor.PortConflict(ctx, addresses...), exited)
	}
	return nil
}

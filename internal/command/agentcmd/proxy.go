package agentcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"go.uber.org/zap"

	"github.com/pgha/pgha/deploy/haproxy"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/base/ports"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/command/logging"
	"github.com/pgha/pgha/internal/config"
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

// bindAddress returns the arguments of HAProxy's "bind" for a list of addresses. The host "*" stands for all addresses,
// of both IP versions if the kernel has IPv6.
func bindAddress(address string) string {
	if strings.Contains(address, "*:") && hasIPv6() {
		return strings.ReplaceAll(address, "*:", ":::") + " v4v6"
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
		addresses = append(addresses, strings.Split(*address, ",")...)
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
		return cmp.Or(ports.Conflict(ctx, addresses...), exited)
	}
	return nil
}

const (
	// spareSlots is small because HAProxy runs the timers of disabled servers too.
	spareSlots = 5
	// retireAfter is the number of consecutive member lists without a member after which it is no longer routed to,
	// because another cluster may reuse its address. That is about ten minutes.
	retireAfter = 600
	// resolveInterval is how often host names are resolved again. After a failure the last address remains in use.
	resolveInterval = 10 * time.Second
)

// proxySlots assigns the members to a fixed set of HAProxy's servers. A reload would leave the poolers' sessions in a
// process that no longer runs health checks.
type proxySlots struct {
	syncer *addressSyncer
	slots  []proxySlot
	// file saves the members, unless it is empty.
	file string
}

type proxySlot struct {
	member   string // host:port of PostgreSQL, or empty
	absent   int    // the number of consecutive member lists without it
	resolved time.Time
	// active is the address with which the server is enabled, or zero.
	active netip.AddrPort
}

func slotName(i int) string { return "member" + strconv.Itoa(i+1) }

func newProxySlots(syncer *addressSyncer, members []string) *proxySlots {
	syncer.keepDisabled = true
	s := &proxySlots{syncer: syncer, slots: make([]proxySlot, len(members)+spareSlots)}
	_ = s.assign(members) // there are enough slots
	return s
}

// restore sets the file that saves the members. If it lists any, the others are not routed to until an agent reports
// them, because another machine may have taken the address of a replaced host.
func (s *proxySlots) restore(file string) {
	s.file = file
	if saved := config.ReadAddresses(file); len(saved) > 0 {
		clear(s.slots)
		_ = s.assign(saved) // the initial members include these
	}
}

// servers returns the placeholders for HAProxy's configuration.
func (s *proxySlots) servers(agentPort int) (servers []haproxy.Server) {
	for i := range s.slots {
		servers = append(servers, haproxy.Server{
			Name:      slotName(i),
			Address:   "127.0.0.1:1",
			AgentPort: agentPort,
			Disabled:  true,
		})
	}
	return servers
}

// follow keeps HAProxy's servers up to date until ctx ends. The initial members are routed to even if no agent
// responds.
func (s *proxySlots) follow(ctx context.Context, poller *clusterPoller) {
	for wait.Sleep(ctx, proxyCheckInterval/50) {
		if _, err := s.syncer.execute(ctx, "show info"); err == nil {
			break
		}
	}
	for i := range s.slots {
		_ = s.setAgentCheck(ctx, i, "disable") // a needless check does no harm
	}
	for err := s.apply(ctx); wait.Sleep(ctx, proxyCheckInterval); err = errors.Join(s.poll(ctx, poller), s.apply(ctx)) {
		s.syncer.report(err)
	}
}

func (s *proxySlots) poll(ctx context.Context, poller *clusterPoller) error {
	known := poller.known
	members, err := poller.members(ctx)
	var list []string
	for _, m := range members {
		if m.Host != "" {
			list = append(list, net.JoinHostPort(m.Host, strconv.Itoa(m.Port)))
		}
	}
	// Without a leader, the list may be from a store that the cluster has left, so another agent is asked next.
	if !slices.ContainsFunc(members, func(m api.MemberStatus) bool { return strings.HasSuffix(m.Role, "leader") }) {
		poller.known = known
		if err == nil && len(known) > 0 {
			poller.preferred = known[rand.N(len(known))] //nolint:gosec // not a secret
		}
		return err
	}
	return errors.Join(s.assign(list), s.save())
}

// save records the members that are routed to. That includes those that are briefly absent, because after a power
// failure they may be the first to return.
func (s *proxySlots) save() error {
	if s.file == "" {
		return nil
	}
	var members []string
	for _, slot := range s.slots {
		if slot.member != "" {
			members = append(members, slot.member)
		}
	}
	return config.SaveAddresses(s.file, members)
}

// assign gives each member a slot. It fails if none is free.
func (s *proxySlots) assign(members []string) (err error) {
	for i := range s.slots {
		s.slots[i].absent++
	}
	for _, member := range members {
		i := slices.IndexFunc(s.slots, func(slot proxySlot) bool { return slot.member == member })
		if i < 0 {
			i = slices.IndexFunc(s.slots, func(slot proxySlot) bool { return slot.member == "" })
		}
		if i < 0 {
			err = fmt.Errorf("no server is free for member %q: add it to --members, and restart the proxy", member)
			continue
		}
		s.slots[i].member, s.slots[i].absent = member, 0
	}
	return err
}

// apply sets the addresses of HAProxy's servers, and then enables or disables them.
func (s *proxySlots) apply(ctx context.Context) (err error) {
	for i, slot := range s.slots {
		if slot.member != "" && time.Since(slot.resolved) > resolveInterval {
			err = errors.Join(err, s.resolve(ctx, i))
		}
	}
	if failure := s.syncer.reconcile(ctx); failure != nil {
		return errors.Join(err, failure)
	}
	for i, slot := range s.slots {
		switch address := s.syncer.members[slotName(i)]; {
		case slot.member != "" && slot.absent > retireAfter:
			if err := s.setServer(ctx, i, "state maint"); err != nil {
				return err
			}
			s.syncer.log.Info("stopped routing to a member that has left the cluster",
				zap.String("member", slot.member))
			delete(s.syncer.members, slotName(i))
			s.slots[i] = proxySlot{}
		case address != slot.active:
			if err := s.setAgentCheck(ctx, i, "enable"); err != nil {
				return err
			}
			// A server that is simply enabled counts as up until its first check, so a standby would receive writes.
			if err := s.setServer(ctx, i, "state drain", "health down", "state ready"); err != nil {
				return err
			}
			s.slots[i].active = address
		}
	}
	return err
}

func (s *proxySlots) resolve(ctx context.Context, i int) error {
	ctx, cancel := context.WithTimeout(ctx, clusterPollTimeout)
	defer cancel()
	host, port, _ := net.SplitHostPort(s.slots[i].member)
	ips, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	if err != nil {
		return err
	}
	// The order of DNS records can change with each response.
	ip := slices.MinFunc(ips, func(a, b netip.Addr) int { return a.Unmap().Compare(b.Unmap()) })
	s.syncer.set(slotName(i), net.JoinHostPort(ip.Unmap().String(), port))
	s.slots[i].resolved = time.Now()
	return nil
}

// setAgentCheck enables or disables the requests for a server's weight, which HAProxy also sends for a disabled server.
func (s *proxySlots) setAgentCheck(ctx context.Context, i int, verb string) error {
	_, err := s.syncer.execute(ctx, verb+" agent replicas/"+slotName(i))
	return err
}

// setServer changes a server in both backends.
func (s *proxySlots) setServer(ctx context.Context, i int, settings ...string) error {
	for _, backend := range []string{"primary", "replicas"} {
		for _, setting := range settings {
			if _, err := s.syncer.execute(ctx, "set server "+backend+"/"+slotName(i)+" "+setting); err != nil {
				return err
			}
		}
	}
	return nil
}

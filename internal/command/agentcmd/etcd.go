package agentcmd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/command/logging"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/etcd"
	"github.com/pgha/pgha/internal/dcs/etcdserver"
)

func newEtcdCommand() *cobra.Command {
	var user string
	cmd := &cobra.Command{
		Use:   "etcd CONFIG.yml",
		Short: "Run this host's member of the embedded etcd",
		Long: `Runs the etcd member that the section pgha.etcd configures, in a separate process that survives
restarts of the agent. If pgha.etcd.enabled is set, the agent starts this process, unless
pgha.etcd.managed_by is "service".

SIGTERM stops the member as soon as the other members have a majority without it, or no writes
depend on that majority. SIGINT stops it immediately.`,
		Example:       "  pgha-agent etcd /etc/pgha/pgha.yml",
		Args:          cobra.ExactArgs(1),
		SilenceErrors: true, SilenceUsage: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := dropPrivileges(user); err != nil {
				return err
			}
			return runEtcd(cmd.Context(), args[0])
		},
	}
	addUserFlag(cmd, &user)
	return cmd
}

// runEtcd runs the embedded etcd member until a signal or an error stops it.
func runEtcd(ctx context.Context, path string) error {
	path, err := absolute(path)
	if err != nil {
		return err
	}
	c, err := config.LoadClient(path, os.Environ())
	if err != nil {
		return withAccessHint(err)
	}
	if !c.Pgha.Etcd.Enabled {
		return errors.New("the embedded etcd is disabled: set pgha.etcd.enabled to true, or do not run this command " +
			"if you use an external etcd")
	}
	// etcd's connections to its peers follow https_proxy, and it has no setting against that.
	if err := os.Setenv("NO_PROXY", "*"); err != nil {
		return err
	}
	if err := prepareDirs(c.Pgha.Etcd.DataDir); err != nil {
		return err
	}
	lock, ok, err := lockFile(etcdLock(c))
	if err != nil {
		return err
	}
	if !ok {
		return fmt.Errorf("the embedded etcd member of %s is already running (lock file %s)", c.Name, etcdLock(c))
	}
	defer func() { _ = lock.Close() }()
	log := logging.NewStderr(c.Log)
	defer logging.Flush(log)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var serving atomic.Pointer[etcdserver.Member]
	settings, err := etcdSettings(c)
	if err != nil {
		return err
	}
	settings.Ready = serving.Store
	settings.Status = func(status string) { notify(log, statusLine(status)) }
	current := etcdLoader(c, path)
	settings.Seeds = func() []string { return current().Seeds }
	settings.RemoveUnlisted = func() bool { return current().RemoveUnlisted }
	settings.Known = c.KnownEtcdMembers
	go stopOnSignal(ctx, cancel, c, &serving, log)
	if cluster.IsWitness(c.Name) && c.Pgha.StateDir != "" && c.PostgreSQL.DataDir == "" {
		go saveEtcdMembers(ctx, c, &serving, log)
	}
	return etcdserver.Run(ctx, settings, log)
}

// saveEtcdMembers does on a witness what the agent does elsewhere: it saves the members' addresses until ctx ends.
func saveEtcdMembers(
	ctx context.Context, c *config.Config, serving *atomic.Pointer[etcdserver.Member], log *zap.Logger,
) {
	for wait.Sleep(ctx, etcdLastRecheck) {
		if member := serving.Load(); member != nil {
			if err := config.SaveAddresses(c.EtcdMembersFile(), member.ClientAddresses()); err != nil {
				log.Warn("could not save the addresses of etcd's members", zap.Error(err))
			}
		}
	}
}

// etcdLoader returns a function that rereads pgha.etcd, whose seeds may change at run time. If the file cannot be read,
// the function returns the previous section.
func etcdLoader(c *config.Config, path string) func() *config.EmbeddedEtcd {
	var last atomic.Pointer[config.EmbeddedEtcd]
	last.Store(&c.Pgha.Etcd)
	return func() *config.EmbeddedEtcd {
		if again, err := config.LoadClient(path, os.Environ()); err == nil {
			last.Store(&again.Pgha.Etcd)
		}
		return last.Load()
	}
}

// withoutFormerMembers drops the unreachable endpoints that belong to no member of the embedded etcd, because seeds
// remain after their hosts have been replaced. It keeps those of a section etcd3, which the operator maintains.
func withoutFormerMembers(
	c *config.Config, servers []etcd.EndpointStatus, members func() []dcs.StoreMember,
) []etcd.EndpointStatus {
	if !c.FollowsEtcdMembers() {
		return servers
	}
	embedded := slices.Concat(c.Pgha.Etcd.Seeds, []string{c.Pgha.Etcd.AdvertiseClient})
	return slices.DeleteFunc(servers, func(s etcd.EndpointStatus) bool {
		explicit := slices.Contains(c.Etcd3.Hosts, s.Endpoint) && !slices.Contains(embedded, s.Endpoint)
		return s.Err != nil && !explicit && len(members()) > 0 &&
			!slices.ContainsFunc(members(), func(m dcs.StoreMember) bool { return m.Endpoint == s.Endpoint })
	})
}

// nameEtcdPeers replaces the endpoints in problems with the names of their members, by which the alerts identify hosts.
func nameEtcdPeers(problems []problem.Problem, members []dcs.StoreMember) {
	for i, p := range problems {
		for _, m := range members {
			if m.Name != "" && m.Endpoint == p.Peer {
				problems[i].Peer = m.Name
			}
		}
	}
}

// A member that delays its stop checks every stopRetryInterval whether it can stop.
const (
	stopRetryInterval = time.Second
	stopCheckTimeout  = 3 * time.Second
)

// stopOnSignal stops the member: immediately on SIGINT, and on SIGTERM as soon as that stops no writes. A service
// manager sends SIGTERM only once, so the request remains pending until it can be granted.
func stopOnSignal(
	ctx context.Context, cancel context.CancelFunc, c *config.Config, serving *atomic.Pointer[etcdserver.Member],
	log *zap.Logger,
) {
	sigs := make(chan os.Signal, 2)
	signal.Notify(sigs, syscall.SIGTERM, syscall.SIGINT)
	var again <-chan time.Time
	for {
		now := false
		select {
		case <-ctx.Done():
			return
		case s := <-sigs:
			now = s == syscall.SIGINT
		case <-again:
		}
		member := serving.Load()
		if now || member == nil {
			cancel()
			return
		}
		cctx, ccancel := context.WithTimeout(ctx, stopCheckTimeout)
		err := member.CanStop(cctx)
		ccancel()
		if err == nil || writesHaveEnded(ctx, c) {
			cancel()
			return
		}
		if again == nil {
			log.Error("delaying etcd shutdown to preserve the quorum; start the other etcd members, or send SIGINT "+
				"to force it", zap.Error(err))
			notify(log, statusLine("delaying shutdown: "+err.Error()))
		}
		again = time.After(stopRetryInterval)
	}
}

// writesHaveEnded reports whether this host's cluster is known to be unable to commit, so that a delay would only
// lengthen a reboot. It is false on a host without a server: that etcd may be waiting for its removal in a scale-down.
func writesHaveEnded(ctx context.Context, c *config.Config) bool {
	identity, err := c.Identity()
	if err != nil || c.PostgreSQL.DataDir == "" {
		return false
	}
	if _, err := os.Stat(filepath.Join(c.PostgreSQL.DataDir, "postmaster.pid")); !errors.Is(err, os.ErrNotExist) {
		return false // a server can commit or confirm even if its agent has no member key
	}
	store, err := openStore(c, identity, zap.NewNop(), nil)
	if err != nil {
		return false
	}
	defer func() { _ = store.Close() }() // it has only read
	ctx, cancel := context.WithTimeout(ctx, stopCheckTimeout)
	defer cancel()
	snapshot, err := store.Load(ctx)
	return err == nil && cluster.Decode(snapshot, c.Scope).TooFewToCommit()
}

func etcdSettings(c *config.Config) (etcdserver.Config, error) {
	e := c.Pgha.Etcd
	identity, err := c.Identity()
	return etcdserver.Config{
		// etcd gets a subdirectory, so that pgha can keep its files in the configured directory.
		Name: e.Name, DataDir: filepath.Join(e.DataDir, "etcd"), ListenClient: e.ListenClient, ListenPeer: e.ListenPeer,
		AdvertiseClient: e.AdvertiseClient, AdvertisePeer: e.AdvertisePeer,
		HeartbeatInterval: e.HeartbeatInterval, ElectionTimeout: e.ElectionTimeoutFor(server.KnownDynamic(c)),
		Identity: identity,
	}, err
}

// etcdLock returns the path of the lock file. It is in etcd's directory, so a host that runs only etcd needs no other.
func etcdLock(c *config.Config) string { return filepath.Join(c.Pgha.Etcd.DataDir, "pgha.lock") }

// lockFile tries to take an exclusive lock, which the kernel releases when the process exits. It returns false if
// another process holds the lock.
func lockFile(path string) (*os.File, bool, error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR|syscall.O_CLOEXEC, 0o600)
	if err != nil {
		return nil, false, err
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		_ = f.Close()
		if errors.Is(err, syscall.EWOULDBLOCK) {
			return nil, false, nil
		}
		return nil, false, fmt.Errorf("could not lock %s: %w", path, err)
	}
	return f, true, nil
}

// etcdStartDelay is the time that a newly started etcd gets to take its lock.
const etcdStartDelay = 2 * time.Second

// superviseEtcd keeps the embedded etcd running, in a process that outlives the agent. It does nothing if a service
// manager runs etcd: a process started here between that service's stop and start would make the start fail, and etcd
// could never be stopped permanently.
func (p *parts) superviseEtcd(ctx context.Context, c *config.Config, path string, log *zap.Logger) <-chan struct{} {
	done := make(chan struct{})
	if !c.Pgha.Etcd.Enabled || c.Pgha.Etcd.ManagedBy == config.ManagedByService {
		close(done)
		return done
	}
	go func() {
		defer close(done)
		for {
			select {
			case <-ctx.Done():
				return
			case err := <-etcdExited(c):
				if err != nil {
					log.Error("could not monitor the embedded etcd process", zap.Error(err))
				} else if err := startEtcd(c, path); err != nil {
					log.Error("could not start the embedded etcd", zap.Error(err))
				} else {
					log.Info("embedded etcd started", zap.String("data_dir", c.Pgha.Etcd.DataDir))
				}
			}
			if !wait.Sleep(ctx, etcdStartDelay) {
				return
			}
		}
	}()
	return done
}

// etcdExited returns a channel that receives a value when no process holds the etcd member's lock. Blocking on the lock
// needs no polling and detects an exit immediately. The wait cannot be canceled; it ends with this process at the
// latest.
func etcdExited(c *config.Config) <-chan error {
	ended := make(chan error, 1)
	go func() {
		f, err := os.OpenFile(etcdLock(c), os.O_CREATE|os.O_RDWR|syscall.O_CLOEXEC, 0o600)
		if err == nil {
			for err = syscall.EINTR; errors.Is(err, syscall.EINTR); {
				err = syscall.Flock(int(f.Fd()), syscall.LOCK_EX)
			}
			_ = f.Close()
		}
		ended <- err
	}()
	return ended
}

// startEtcd starts the member in a new session. Its log is etcd.log in the state directory.
func startEtcd(c *config.Config, path string) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	out, err := os.OpenFile(filepath.Join(c.Pgha.StateDir, "etcd.log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer func() { _ = out.Close() }()
	cmd := exec.Command(self, "etcd", path) //nolint:noctx // it outlives the agent
	cmd.Stdout = out
	cmd.Stderr = out
	cmd.Dir = "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return err
	}
	go func() { _ = cmd.Wait() }() // reap the process if it exits before the agent
	return nil
}

// etcdMover returns a function that moves the embedded etcd's leadership off this host, so that losing the primary does
// not also require an etcd election. It returns nil unless pgha.etcd has seeds.
func etcdMover(c *config.Config, store *etcd.Store, log *zap.Logger) func(context.Context) error {
	if !c.Pgha.Etcd.Enabled || len(c.Pgha.Etcd.Seeds) == 0 {
		return nil
	}
	return func(ctx context.Context) error {
		admin := store.Admin()
		members, err := admin.MemberList(ctx)
		if err != nil {
			return err
		}
		self := slices.IndexFunc(members, func(m etcd.Member) bool { return m.Name == c.Pgha.Etcd.Name })
		if self < 0 {
			return nil
		}
		var others []etcd.EndpointStatus
		leads := false
		for _, st := range admin.Status(ctx) {
			if st.Err != nil {
				continue
			}
			leads = leads || st.Leader == members[self].ID
			if st.Member != members[self].ID {
				others = append(others, st)
			}
		}
		for _, other := range others {
			if leads && admin.CanLead(ctx, other) {
				log.Info("moving etcd leadership away from the primary's host")
				return admin.MoveLeader(ctx, other.Member)
			}
		}
		return nil
	}
}

// etcdReadyTimeout is shorter than the timeout of the Helm chart's probe, so that the probe's Event shows the error.
const etcdReadyTimeout = 3 * time.Second

func newEtcdReadyCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "etcd-ready CONFIG.yml",
		Short: "Check that the local embedded etcd member has joined its cluster",
		Long: `Exits with status 0 if the local embedded etcd member votes, serves clients and has a leader.
Use it as a readiness probe when etcd requires client certificates.`,
		Example:       "  pgha-agent etcd-ready /etc/pgha/etcd.yml",
		Args:          cobra.ExactArgs(1),
		SilenceErrors: true, SilenceUsage: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := config.LoadClient(args[0], os.Environ())
			if err != nil {
				return err
			}
			settings, err := etcdSettings(c)
			if err != nil {
				return err
			}
			ctx, cancel := context.WithTimeout(cmd.Context(), etcdReadyTimeout)
			defer cancel()
			return etcdserver.Probe(ctx, settings)
		},
	}
}

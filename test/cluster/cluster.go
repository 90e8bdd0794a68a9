package cluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/pki"
)

// TB is the part of testing.TB that this package uses.
type TB interface {
	Helper()
	Cleanup(func())
	Failed() bool
	Name() string
	Logf(format string, args ...any)
	Fatalf(format string, args ...any)
}

// Cluster is one test run: members, etcd, proxy, network and directory.
type Cluster struct {
	Options Options
	// Dir holds all files of the run: <Dir>/<member>/, <Dir>/etcd-<n>/, haproxy.cfg and logs.
	Dir     string
	Members []*Member
	// Spares are the hosts that Retire has taken out of Members.
	Spares []*Member
	Etcd   *Etcd
	// Proxy is nil without Options.HAProxy.
	Proxy   *Proxy
	Poolers []*Pooler
	// Secret is the initial cluster secret. It is empty with Options.NoTLS.
	Secret string

	initFile []byte // the output of `pgha-agent init --dry-run`
	identity atomic.Pointer[pki.Identity]
	ports    *ports
	fabric   *fabric
	client   *host // the namespace of this process's clients and the proxy; nil on loopback
	user     *credential
	janitor  *janitor
	closed   bool
	// writers counts the writers of the run. Each has its own range of IDs.
	writers atomic.Int64
}

// New starts a cluster and removes it when the test ends. It logs how busy the machine was, and keeps the run
// directory if the test fails.
func New(t TB, options Options) *Cluster {
	t.Helper()
	t.Logf("deviations from the default cluster: %q", options.deviations())
	stop := measureLoad()
	t.Cleanup(func() { t.Logf("%s: %s", t.Name(), stop()) })
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	c, err := Start(ctx, options)
	if err != nil {
		t.Fatalf("start cluster: %v", err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			c.Options.KeepDir = true
			t.Logf("kept the run directory: %s", c.Dir)
		}
		if err := c.Close(); err != nil {
			t.Logf("close cluster: %v", err)
		}
	})
	return c
}

// Start prepares a run and starts etcd, the proxy and, unless Options.Idle is set, every agent. It does not wait for a
// primary. On error it stops everything that it started.
func Start(ctx context.Context, options Options) (*Cluster, error) {
	options, err := options.WithDefaults()
	if err != nil {
		return nil, err
	}
	c := &Cluster{Options: options, ports: &ports{}}
	if err := c.build(ctx); err != nil {
		c.Options.KeepDir = true
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

func (c *Cluster) build(ctx context.Context) error {
	if err := c.makeDir(); err != nil {
		return err
	}
	if err := errors.Join(c.runInit(ctx), c.makeSecret(), c.makeAddresses()); err != nil {
		return err
	}
	if err := errors.Join(c.layoutEtcd(), c.layoutPoolers(), c.makeEtcdCertificate()); err != nil {
		return err
	}
	for _, m := range c.Members {
		if err := m.prepare(); err != nil {
			return err
		}
	}
	if err := c.Etcd.start(ctx); err != nil {
		return err
	}
	if c.Options.HAProxy {
		if err := c.startProxy(ctx); err != nil {
			return err
		}
	}
	if !c.Options.Idle {
		if err := c.StartAll(); err != nil {
			return err
		}
	}
	return c.Etcd.waitFormed(ctx)
}

// makeDir creates the run directory, which the PostgreSQL user must be able to traverse.
func (c *Cluster) makeDir() error {
	dir, err := os.MkdirTemp(c.Options.Dir, "pgha-"+c.Options.Scope+"-")
	if err != nil {
		return fmt.Errorf("run directory: %w", err)
	}
	if c.Dir, err = filepath.EvalSymlinks(dir); err != nil { // /proc shows resolved paths
		return fmt.Errorf("run directory: %w", err)
	}
	if err := os.Chmod(c.Dir, 0o755); err != nil {
		return fmt.Errorf("run directory: %w", err)
	}
	if os.Geteuid() == 0 {
		if c.user, err = lookupUser(c.Options.PostgresUser); err != nil {
			return err
		}
	}
	if err := os.WriteFile(filepath.Join(c.Dir, marker), []byte(c.Options.Scope+"\n"), 0o644); err != nil {
		return fmt.Errorf("run directory: %w", err)
	}
	c.janitor, err = startJanitor(c.Dir, c.Options.KeepDir)
	return err
}

// marker is a file that identifies a run directory.
const marker = "pgha-run"

// makeAddresses assigns an address to every member and, with namespaces, attaches it to the bridge.
func (c *Cluster) makeAddresses() error {
	if c.Options.Network == Namespaces {
		var err error
		if c.fabric, err = newFabric(); err != nil {
			return err
		}
		if c.client, err = c.fabric.attach("client", 1); err != nil {
			return err
		}
	}
	block := c.Options.Block
	if block == "" {
		block = randomBlock()
	}
	for i, name := range c.Options.Names {
		m := &Member{Name: name, c: c, dir: filepath.Join(c.Dir, name), Address: fmt.Sprintf("%s.%d", block, 11+i)}
		c.Members = append(c.Members, m)
		if c.fabric != nil {
			h, err := c.fabric.attach(name, 11+i)
			if err != nil {
				return err
			}
			m.host, m.Address, m.PGPort, m.RESTPort = h, h.address, 5432, 8008
			continue
		}
		var err error
		if m.PGPort, err = c.ports.pick(m.Address, 5432); err != nil {
			return err
		}
		if m.RESTPort, err = c.ports.pick(m.Address, 8008); err != nil {
			return err
		}
	}
	return nil
}

// StartAll starts the agent of every member.
func (c *Cluster) StartAll() error {
	for _, m := range c.Members {
		if err := m.Start(); err != nil {
			return err
		}
	}
	return nil
}

// Member returns the member with the given name. It panics if there is none.
func (c *Cluster) Member(name string) *Member {
	for _, m := range c.Members {
		if m.Name == name {
			return m
		}
	}
	panic(fmt.Sprintf("cluster: no member %q", name))
}

// Others returns all members except the given ones.
func (c *Cluster) Others(not ...*Member) []*Member {
	return slices.DeleteFunc(slices.Clone(c.Members), func(m *Member) bool { return slices.Contains(not, m) })
}

// Retire moves a stopped member to Spares. The proxy keeps checking its address.
func (c *Cluster) Retire(m *Member) { c.Members, c.Spares = c.Others(m), append(c.Spares, m) }

// Enlist moves the first spare host to Members, and returns it. It starts nothing.
func (c *Cluster) Enlist() *Member {
	m := c.Spares[0]
	c.Members, c.Spares = append(c.Members, m), c.Spares[1:]
	return m
}

// SharedDir creates a directory in the run directory to which all members can write.
func (c *Cluster) SharedDir(name string) (string, error) {
	path := filepath.Join(c.Dir, name)
	if err := os.Mkdir(path, 0o750); err != nil {
		return "", err
	}
	return path, c.chown(path)
}

// Dial connects like a client of the cluster, from the client namespace if there is one.
func (c *Cluster) Dial(ctx context.Context, network, address string) (net.Conn, error) {
	if c.client == nil {
		return (&net.Dialer{}).DialContext(ctx, network, address)
	}
	return c.client.ns.dial(ctx, network, address)
}

// Run runs a program, such as psql, in the client namespace and returns its output.
func (c *Cluster) Run(name string, args ...string) (string, error) {
	var ns *namespace
	if c.client != nil {
		ns = c.client.ns
	}
	if env := c.storeEnv(); env != nil {
		name, args = "env", slices.Concat(env, []string{name}, args)
	}
	return ns.output(name, args...)
}

// StartClient starts cmd in the client namespace. The caller waits for it. It runs in the run directory, so that Close
// finds it.
func (c *Cluster) StartClient(cmd *exec.Cmd) error {
	cmd.Dir = c.Dir
	if c.client == nil {
		return cmd.Start()
	}
	return c.client.ns.do(cmd.Start)
}

// CtlConfig returns the path of a configuration file for pghactl.
func (c *Cluster) CtlConfig() string { return c.Members[0].ConfigFile() }

// Pghactl runs pghactl against this cluster and returns its output.
func (c *Cluster) Pghactl(args ...string) (string, error) {
	return c.Run(c.Options.Ctl, append([]string{"-c", c.CtlConfig()}, args...)...)
}

// Release leaves the cluster running when this process ends.
func (c *Cluster) Release() error {
	c.closed = true
	return c.janitor.dismiss()
}

// Close kills all processes of the run, waits for them to exit, and removes the directory unless Options.KeepDir is
// set. It is safe to call twice.
func (c *Cluster) Close() error {
	if c.closed {
		return nil
	}
	c.closed = true
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	var errs []error
	if c.Etcd != nil {
		errs = append(errs, c.Etcd.closeClient())
	}
	if c.Dir != "" {
		_, err := sweep(ctx, func() ([]Process, error) { return ours(c.Dir) })
		errs = append(errs, err)
		for _, m := range slices.Concat(c.Members, c.Spares) {
			errs = append(errs, m.unmount(), m.removeNetworkFence())
		}
	}
	errs = append(errs, c.janitor.dismiss())
	c.fabric.close()
	c.ports.release()
	if c.Dir != "" && !c.Options.KeepDir {
		errs = append(errs, os.RemoveAll(c.Dir))
	}
	return errors.Join(errs...)
}

// Down kills all processes of a released run and removes its directory.
func Down(ctx context.Context, dir string) error {
	dir, err := filepath.EvalSymlinks(dir)
	if err != nil {
		return fmt.Errorf("could not stop the cluster: %w", err)
	}
	if _, err := os.Stat(filepath.Join(dir, marker)); err != nil {
		return fmt.Errorf("not the directory of a test cluster: %w", err)
	}
	if _, err := sweep(ctx, func() ([]Process, error) { return ours(dir) }); err != nil {
		return fmt.Errorf("could not stop the cluster: %w", err)
	}
	return os.RemoveAll(dir)
}

// chown makes the PostgreSQL user the owner of path if this process is root.
func (c *Cluster) chown(path string) error {
	if c.user == nil {
		return nil
	}
	if err := os.Chown(path, int(c.user.uid), int(c.user.gid)); err != nil {
		return fmt.Errorf("could not change the owner of %s: %w", path, err)
	}
	return nil
}

// mountTmpfs mounts a file system of size bytes at path.
func mountTmpfs(path string, size int64) error {
	if err := os.MkdirAll(path, 0o755); err != nil {
		return fmt.Errorf("small volume: %w", err)
	}
	if err := unix.Mount("tmpfs", path, "tmpfs", 0, fmt.Sprintf("size=%d,mode=0755", size)); err != nil {
		return fmt.Errorf("small volume at %s: %w", path, err)
	}
	return nil
}

func names(members []*Member) string {
	var out []string
	for _, m := range members {
		out = append(out, m.Name)
	}
	return strings.Join(out, ", ")
}

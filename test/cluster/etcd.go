package cluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.yaml.in/yaml/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"

	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/dcs"
)

// Etcd is the consensus store of a run.
type Etcd struct {
	Members []*EtcdMember

	c      *Cluster
	client *clientv3.Client // nil unless the store is etcd
	store  dcs.Store        // nil if it is
	// identity is nil without Options.ExternalEtcdTLS.
	identity *pki.Identity
}

// EtcdMember is one etcd process, external or embedded.
type EtcdMember struct {
	Name             string
	Address          string
	Client, Peer     int // ports
	third            int // ZooKeeper's election port, or the port of the API server's etcd
	etcd             *Etcd
	member           *Member          // the host member, if embedded
	host             *host            // its own namespace, if external and in namespaces
	client           *clientv3.Client // connected only to this member
	proc             *child
	frozen           []Process
	dir, config, log string
}

// layoutEtcd assigns addresses and directories to the etcd members. It must run before any configuration is written.
func (c *Cluster) layoutEtcd() error {
	c.Etcd = &Etcd{c: c}
	for i := range c.Options.EtcdMembers {
		e := &EtcdMember{etcd: c.Etcd, Name: fmt.Sprintf("e%d", i+1), Client: 2379, Peer: 2380, third: 2381}
		c.Etcd.Members = append(c.Etcd.Members, e)
		if err := e.layout(c, i); err != nil {
			return fmt.Errorf("etcd member %s: %w", e.Name, err)
		}
	}
	return nil
}

func (e *EtcdMember) layout(c *Cluster, i int) (err error) {
	if c.Options.Etcd == EtcdEmbedded {
		m := c.Members[i]
		e.Name, e.Address, e.member, m.etcd = m.Name, m.Address, m, e
		e.dir, e.config, e.log = filepath.Join(m.dir, "etcd"), m.ConfigFile(), filepath.Join(m.dir, "etcd.log")
		if slices.Contains(c.Options.Disks, m.Name) {
			e.dir = filepath.Join(m.Volume(), "etcd")
		}
	} else {
		e.dir = filepath.Join(c.Dir, "etcd-"+e.Name)
		e.log, e.config = e.dir+".log", e.dir+".yml"
		e.Address = strings.TrimSuffix(c.Members[0].Address, ".11") + fmt.Sprintf(".%d", 101+i)
		if c.fabric != nil {
			if e.host, err = c.fabric.attach(e.Name, 101+i); err != nil {
				return err
			}
			e.Address = e.host.address
		}
	}
	if c.fabric != nil {
		return nil
	}
	if e.Client, err = c.ports.pick(e.Address, 2379); err != nil {
		return err
	}
	if e.Peer, err = c.ports.pick(e.Address, 2380); err == nil && !c.Options.Etcd.IsEtcd() {
		e.third, err = c.ports.pick(e.Address, 2381)
	}
	return err
}

// Endpoints returns the client addresses as host:port.
func (e *Etcd) Endpoints() []string {
	var out []string
	for _, m := range e.Members {
		out = append(out, m.endpoint())
	}
	return out
}

func (e *EtcdMember) endpoint() string { return fmt.Sprintf("%s:%d", e.Address, e.Client) }
func (e *EtcdMember) peer() string     { return fmt.Sprintf("%s:%d", e.Address, e.Peer) }

// section returns the member's pgha.etcd configuration.
func (e *EtcdMember) section() map[string]any {
	return map[string]any{
		"enabled": true, "data_dir": e.dir, "seeds": e.etcd.Endpoints(),
		"listen_client": e.endpoint(), "listen_peer": e.peer(),
		"advertise_client": e.endpoint(), "advertise_peer": e.peer(),
	}
}

// start starts every member. It waits for them unless they are embedded, because init starts etcd and the agent together.
func (e *Etcd) start(ctx context.Context) error {
	if !e.c.Options.Etcd.IsEtcd() {
		if err := e.prepareOther(); err != nil {
			return err
		}
		return e.startMembers(ctx)
	}
	var err error
	if e.client, err = e.newClient(e.Endpoints()...); err != nil {
		return fmt.Errorf("etcd client: %w", err)
	}
	for _, m := range e.Members {
		if m.client, err = e.newClient(m.endpoint()); err != nil {
			return fmt.Errorf("etcd client: %w", err)
		}
	}
	return e.startMembers(ctx)
}

func (e *Etcd) newClient(endpoints ...string) (*clientv3.Client, error) {
	return clientv3.New(clientv3.Config{
		Endpoints: endpoints, DialTimeout: 2 * time.Second, Logger: zap.NewNop(),
		DialOptions: []grpc.DialOption{grpc.WithConnectParams(grpc.ConnectParams{
			// Reconnect quickly to a member that was killed and restarted.
			Backoff: backoff.Config{
				BaseDelay:  50 * time.Millisecond,
				Multiplier: 1,
				MaxDelay:   50 * time.Millisecond,
			},
			MinConnectTimeout: time.Second,
		}), grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
			return e.c.dialEtcd(ctx, strings.TrimPrefix(address, "//"))
		})},
	})
}

// read returns the first successful response of any member. It asks the next one whenever none has responded for a
// moment, because a fault of a host also affects its etcd member.
func (e *Etcd) read(ctx context.Context, key string, options ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	responses := make(chan *clientv3.GetResponse, len(e.Members))
	failures := make(chan error, len(e.Members))
	for _, m := range e.Members {
		go func() {
			if response, err := m.client.Get(ctx, key, options...); err != nil {
				failures <- err
			} else {
				responses <- response
			}
		}()
		select {
		case response := <-responses:
			return response, nil
		case <-time.After(pollInterval):
		}
	}
	var err error
	for range e.Members {
		select {
		case response := <-responses:
			return response, nil
		case err = <-failures:
		}
	}
	return nil, err
}

// waitFormed waits until all members of `pgha-agent etcd` have joined, and an odd number of them vote.
func (e *Etcd) waitFormed(ctx context.Context) error {
	if kind := e.c.Options.Etcd; kind != EtcdEmbedded && kind != EtcdSeparate {
		return nil
	}
	return e.c.WaitFor(ctx, time.Minute, "the etcd cluster to form", func(ctx context.Context) (bool, string) {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		list, err := e.Members[0].client.MemberList(ctx)
		if err != nil {
			return false, err.Error()
		}
		joined, voters := 0, 0
		for _, m := range list.Members {
			if len(m.ClientURLs) > 0 {
				joined++
			}
			if !m.IsLearner {
				voters++
			}
		}
		return joined == len(e.Members) && voters == joined-(joined+1)%2, fmt.Sprint(list.Members)
	})
}

func (e *Etcd) startMembers(ctx context.Context) error {
	for _, m := range e.Members {
		if err := m.spawn(); err != nil {
			return err
		}
	}
	if e.c.Options.Etcd == EtcdEmbedded {
		return nil
	}
	for _, m := range e.Members {
		if err := m.WaitReady(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (e *EtcdMember) spawn() error {
	c := e.etcd.c
	s := spec{name: "etcd " + e.Name, log: e.log, dir: c.Dir}
	switch {
	case !c.Options.Etcd.IsEtcd():
		s.path, s.args = e.otherCommand()
		if e.host != nil {
			s.ns = e.host.ns
		}
	case c.Options.StartEtcd != nil:
		c.Options.StartEtcd(e.endpoint(), e.peer())
		return nil
	case c.Options.Etcd == EtcdSeparate:
		if err := e.writeConfig(); err != nil {
			return err
		}
		s.path, s.args = c.Options.Agent, []string{"etcd", e.config}
		if e.host != nil {
			s.ns = e.host.ns
		}
	case e.member != nil:
		// The data of an embedded member belongs to the user that the agent switches to.
		s.path, s.args, s.dir, s.ns = c.Options.Agent, []string{"etcd", e.config}, e.member.dir, e.member.namespace()
		if c.Options.Env != nil { // the packaged units share their EnvironmentFile
			s.env = c.Options.Env(e.member.Name)
		}
		if c.Options.AsPostgres {
			s.user = c.user
		}
	default:
		var initial []string
		for _, m := range e.etcd.Members {
			initial = append(initial, m.Name+"=http://"+m.peer())
		}
		client := "http://" + e.endpoint()
		if c.Options.ExternalEtcdTLS {
			ca, cert := c.etcdCertificate()
			client = "https://" + e.endpoint()
			s.args = []string{"--client-cert-auth", "--trusted-ca-file", ca, "--cert-file", cert, "--key-file", cert}
		}
		s.path = c.Options.Etcdd
		s.args = append(s.args,
			"--name", e.Name, "--data-dir", e.dir, "--heartbeat-interval", "100", "--election-timeout", "500",
			"--listen-client-urls", client, "--advertise-client-urls", client,
			"--listen-peer-urls", "http://"+e.peer(), "--initial-advertise-peer-urls", "http://"+e.peer(),
			"--initial-cluster", strings.Join(initial, ","), "--initial-cluster-token", filepath.Base(c.Dir),
			"--enable-v2=false", "--log-level", "warn",
		)
		if e.host != nil {
			s.ns = e.host.ns
		}
	}
	proc, err := start(s)
	if err != nil {
		return err
	}
	e.proc = proc
	return nil
}

// writeConfig writes the configuration for `pgha-agent etcd` on a node that runs nothing else.
func (e *EtcdMember) writeConfig() error {
	// The process leaves root before it could create a directory here.
	if err := errors.Join(os.MkdirAll(e.dir, 0o700), e.etcd.c.chown(e.dir)); err != nil {
		return fmt.Errorf("directory of etcd member %s: %w", e.Name, err)
	}
	section := map[string]any{"state_dir": e.dir + ".state", "etcd": e.section()}
	if !e.etcd.c.Options.NoTLS {
		section["tls"] = map[string]any{"secret": e.etcd.c.Secret}
	}
	data, err := yaml.Marshal(map[string]any{
		"scope": e.etcd.c.Options.Scope, "name": e.Name, "log": map[string]any{"level": "WARNING"},
		"postgresql": map[string]any{"data_dir": e.dir + ".none"},
		"pgha":       section,
	})
	if err != nil {
		return fmt.Errorf("configuration of etcd member %s: %w", e.Name, err)
	}
	if err := os.WriteFile(e.config, data, 0o644); err != nil {
		return fmt.Errorf("configuration of etcd member %s: %w", e.Name, err)
	}
	return nil
}

// Start starts a killed member and waits until it serves requests. If it is already running, for example because its
// agent restarted it, Start only waits.
func (e *EtcdMember) Start(ctx context.Context) error {
	if err := e.ensureRunning(); err != nil {
		return err
	}
	// Without quorum no member can respond. The call that restores quorum does the waiting.
	if e.etcd.majority() {
		return e.WaitReady(ctx)
	}
	return nil
}

func (e *EtcdMember) ensureRunning() error {
	if running, err := e.Runs(); running || err != nil {
		return err
	}
	return e.spawn()
}

// starting reports whether the member, which may be nil, was started and does not respond yet.
func (e *EtcdMember) starting(ctx context.Context) bool {
	if e == nil || !e.proc.running() || e.proc.proc.Stopped() {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	_, err := e.status(ctx)
	return err != nil
}

func (e *Etcd) majority() bool {
	running := 0
	for _, m := range e.Members {
		if found, err := m.processes(); err == nil && len(found) > 0 && len(m.frozen) == 0 {
			running++
		}
	}
	return running*2 > len(e.Members)
}

// processes searches for the member's processes, because an agent may have started them.
func (e *EtcdMember) processes() ([]Process, error) {
	if e.member != nil {
		return e.member.Processes(EtcdProcess)
	}
	if !e.proc.running() {
		return nil, nil
	}
	return []Process{e.proc.proc}, nil
}

// WaitReady waits until the member responds and reports an etcd leader.
func (e *EtcdMember) WaitReady(ctx context.Context) error {
	died := false
	timeout := 20 * time.Second
	if !e.etcd.c.Options.Etcd.IsEtcd() {
		timeout = storeStartTimeout
	}
	state, ok := poll(ctx, timeout, func(ctx context.Context) (bool, string) {
		if died = e.proc != nil && !e.proc.running(); died {
			return true, fmt.Sprintf("exited: %v", e.proc.err)
		}
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		_, err := e.status(ctx)
		return err == nil, fmt.Sprint(err)
	})
	if !ok || died {
		return fmt.Errorf("store server %s is not ready: %s\n%s", e.Name, state, tail(e.log, 15))
	}
	return nil
}

// CheckVoters returns an error unless every etcd member serves a linearizable read, which a learner does not.
func (e *Etcd) CheckVoters(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	for _, m := range e.Members {
		if _, err := m.client.Get(ctx, "revision"); err != nil {
			return fmt.Errorf("could not read from etcd member %s: %w", m.Name, err)
		}
	}
	return nil
}

// Leader returns the current etcd leader.
func (e *Etcd) Leader(ctx context.Context) (*EtcdMember, error) {
	var leader *EtcdMember
	state, ok := poll(ctx, 10*time.Second, func(ctx context.Context) (bool, string) {
		var errs []error
		for _, m := range e.Members {
			ctx, cancel := context.WithTimeout(ctx, 500*time.Millisecond)
			leads, err := m.status(ctx)
			cancel()
			if err != nil {
				errs = append(errs, err)
				continue
			}
			if leads {
				leader = m
				return true, m.Name
			}
		}
		return false, fmt.Sprintf("no leader: %v", errors.Join(errs...))
	})
	if !ok {
		return nil, fmt.Errorf("etcd leader: %s", state)
	}
	return leader, nil
}

// Client returns a client for tests that write keys directly.
func (e *Etcd) Client() *clientv3.Client { return e.client }

// Key returns the full path of a cluster key.
func (c *Cluster) Key(name string) string { return "/service/" + c.Options.Scope + "/" + name }

// Get returns the value of a cluster key, or "" if it does not exist.
func (c *Cluster) Get(ctx context.Context, name string) (string, error) {
	value, _, err := c.get(ctx, name)
	return value, err
}

// get is like Get, and also returns the revision of the key's last change.
func (c *Cluster) get(ctx context.Context, name string) (value string, revision int64, err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	if c.Etcd.store != nil {
		snapshot, err := c.Etcd.store.Load(ctx)
		kv, _ := snapshot.Get(name)
		return string(kv.Value), kv.ModRevision, err
	}
	response, err := c.Etcd.read(ctx, c.Key(name))
	if err != nil {
		return "", 0, fmt.Errorf("read %s: %w", name, err)
	}
	if len(response.Kvs) == 0 {
		return "", 0, nil
	}
	return string(response.Kvs[0].Value), response.Kvs[0].ModRevision, nil
}

// Values returns the values of all keys of the cluster, by the names that Get takes.
func (c *Cluster) Values(ctx context.Context) (map[string][]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	values := map[string][]byte{}
	if c.Etcd.store != nil {
		snapshot, err := c.Etcd.store.Load(ctx)
		for _, kv := range snapshot.KVs {
			values[kv.Key] = kv.Value
		}
		return values, err
	}
	response, err := c.Etcd.read(ctx, c.Key(""), clientv3.WithPrefix())
	if err != nil {
		return nil, fmt.Errorf("could not read the cluster's keys: %w", err)
	}
	for _, kv := range response.Kvs {
		values[strings.TrimPrefix(string(kv.Key), c.Key(""))] = kv.Value
	}
	return values, nil
}

// Revision returns the store's revision. Each write increments it; a keep-alive does not.
func (e *Etcd) Revision(ctx context.Context) (int64, error) {
	if e.store != nil {
		snapshot, err := e.store.Load(ctx)
		return snapshot.Revision, err
	}
	response, err := e.read(ctx, "revision")
	if err != nil {
		return 0, fmt.Errorf("etcd revision: %w", err)
	}
	return response.Header.Revision, nil
}

func (e *Etcd) closeClient() error {
	if e.store != nil {
		return e.store.Close()
	}
	if e.client == nil {
		return nil
	}
	err := e.client.Close()
	for _, m := range e.Members {
		if m.client != nil {
			err = errors.Join(err, m.client.Close())
		}
	}
	return err
}

// SaveTo copies the data of a stopped etcd member to dir.
func (e *EtcdMember) SaveTo(dir string) error {
	return os.CopyFS(filepath.Join(dir, e.Name), os.DirFS(e.dir))
}

// RestoreFrom replaces the member's data with a copy made by SaveTo.
func (e *EtcdMember) RestoreFrom(dir string) error {
	if err := e.Wipe(); err != nil {
		return err
	}
	if err := os.CopyFS(e.dir, os.DirFS(filepath.Join(dir, e.Name))); err != nil {
		return err
	}
	return filepath.WalkDir(e.dir, func(path string, _ os.DirEntry, err error) error {
		return errors.Join(err, e.etcd.c.chown(path))
	})
}

// DataDir returns the directory of etcd's own files.
func (e *EtcdMember) DataDir() string { return filepath.Join(e.dir, "etcd") }

// Wipe removes a stopped member's data, which simulates the loss of its disk.
func (e *EtcdMember) Wipe() error { return os.RemoveAll(e.dir) }

// PowerOnEtcd starts the member's embedded etcd without waiting for it.
func (m *Member) PowerOnEtcd() error { return m.etcd.ensureRunning() }

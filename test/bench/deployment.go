package main

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.yaml.in/yaml/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"

	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/test/cluster"
)

// Names on each machine of a deployment.
const (
	configFile = "/etc/pgha/pgha.yml"
	caFile     = "/etc/pgha/ca.crt"
	keyPrefix  = "/service/main/"
	agentUnit  = "pgha-agent"
	etcdUnit   = "pgha-etcd"
	proxyUnit  = "pgha-proxy"
	poolerUnit = "pgha-pooler"
	backupUnit = "pgha-backup"
)

type machine = cluster.Machine

// dataDirOf differs between machines because they see each other's processes. An agent that stops its server ends the
// archiving processes of pgBackRest that name its data directory.
func dataDirOf(m *machine) string { return "/var/lib/pgha/" + m.Name }

// layout describes a deployment.
type layout struct {
	// slots is the number of permanent replication slots that must fit.
	hosts, slots int
	// backups adds a repository. tls gives TLS to Patroni's etcd and REST API, too.
	backups, tls bool
}

// deployment is machines that `pgha-agent init --pooler` has set up. For Patroni, the units are then replaced.
type deployment struct {
	*cluster.Rack
	layout layout
	// repository is a directory that all machines share, or empty.
	repository string
	// direct and pooled are the output of init before and after the pooler was added.
	direct, pooled initOutput
	units          map[*machine]map[string]string
	stores         map[*machine]*clientv3.Client
	ctl            string
	// members are the machines that are expected to run PostgreSQL. waitWhole sorts the primary first.
	members []*machine
	// events records the faults and the errors of clients beside the logs of the units.
	events  *log.Logger
	logFile *os.File
}

// initOutput is the result of `pgha-agent init --output json`.
type initOutput struct {
	Token         string   `json:"token"`
	Password      string   `json:"password"`
	AdminPassword string   `json:"admin_password"`
	Units         []string `json:"units"`
	Connections   map[string]struct {
		Libpq string `json:"libpq"`
	} `json:"connections"`
}

// onEach calls do for all machines concurrently.
func onEach(ctx context.Context, machines []*machine, do func(*machine, context.Context) error) error {
	errs := make([]error, len(machines))
	var all sync.WaitGroup
	for i, m := range machines {
		all.Go(func() { errs[i] = do(m, ctx) })
	}
	all.Wait()
	return errors.Join(errs...)
}

// await calls check at the interval until it succeeds. When ctx ends, it returns the last error of check.
func await(ctx context.Context, interval time.Duration, check func(context.Context) error) error {
	var last error
	for {
		attempt, cancel := context.WithTimeout(ctx, 5*time.Second)
		err := check(attempt)
		cancel()
		if err == nil || last == nil || ctx.Err() == nil {
			last = err
		}
		if err == nil || !wait.Sleep(ctx, interval) {
			return last
		}
	}
}

// deploy returns a running cluster. The caller closes a deployment that is not nil, even after an error.
func deploy(ctx context.Context, contender string, o options, l layout) (*deployment, error) {
	ctx, cancel := context.WithTimeout(ctx, runTimeout)
	defer cancel()
	programs, err := cluster.Options{}.WithDefaults()
	if err != nil {
		return nil, err
	}
	var names []string
	for i := range l.hosts {
		names = append(names, fmt.Sprint("h", i+1))
	}
	rack, err := cluster.NewRack(ctx, names...)
	if err != nil {
		return nil, err
	}
	d := &deployment{
		Rack: rack, layout: l, members: slices.Clone(rack.Machines), ctl: programs.Ctl,
		units: map[*machine]map[string]string{}, stores: map[*machine]*clientv3.Client{},
	}
	if d.logFile, err = os.Create(filepath.Join(d.Dir, "events.log")); err != nil {
		return d, err
	}
	d.events = log.New(d.logFile, "", log.Lmicroseconds|log.LUTC)
	if l.backups {
		if err := d.createRepository(ctx); err != nil {
			return d, err
		}
	}
	if o.trial { // beside other work, a setup with a low priority would time out
		if err := onEach(ctx, d.Machines, (*machine).Foreground); err != nil {
			return d, err
		}
	}
	for _, m := range d.Machines {
		err := d.install(ctx, m, programs)
		if err == nil && contender == patroni {
			err = d.replaceWithPatroni(ctx, m, o.patroni, programs)
		}
		if err == nil {
			err = d.openStore(m, contender != patroni)
		}
		if err != nil {
			return d, err
		}
	}
	if err := d.startUnits(d.Machines); err != nil {
		return d, err
	}
	if err := d.waitWhole(ctx); err != nil || o.trial {
		return d, err
	}
	return d, onEach(ctx, d.Machines, (*machine).Foreground)
}

// createRepository creates the repository in /tmp, because each machine has its own /dev/shm.
func (d *deployment) createRepository(ctx context.Context) (err error) {
	if d.repository, err = os.MkdirTemp("/tmp", "pgha-repository-"); err != nil {
		return err
	}
	_, err = d.Machines[0].Run(ctx, "chown", "postgres:postgres", d.repository)
	return err
}

// install copies pgha to the machine's disk, runs init, and reads the shipped units.
func (d *deployment) install(ctx context.Context, m *machine, programs cluster.Options) error {
	_, err := m.Run(ctx, "install", programs.Agent, filepath.Join(filepath.Dir(programs.Agent), "pgha-fencer"),
		filepath.Join(filepath.Dir(programs.Agent), "pgha.so"), cluster.MachineBin)
	if err := errors.Join(err, evict(m.Path(cluster.MachineBin+"/pgha-agent"))); err != nil {
		return err
	}
	initialize := func(into *initOutput, args ...string) error {
		out, err := m.Run(ctx, append([]string{"pgha-agent", "init", "--no-start", "--output", "json"}, args...)...)
		if err != nil {
			return err
		}
		return json.Unmarshal(out, into)
	}
	args := []string{"--name", m.Name, "--bin-dir", programs.PostgresBin, "--data-dir", dataDirOf(m)}
	if m == d.Machines[0] {
		hosts := joinMachines(d.Machines, func(m *machine) string { return m.Address })
		if d.repository != "" {
			args = append(args, "--backup", d.repository)
		}
		err = errors.Join(initialize(&d.direct, append(args, "--hosts", hosts)...), initialize(&d.pooled, "--pooler"))
	} else {
		err = initialize(&d.pooled, append(args, "--token", d.pooled.Token)...)
	}
	if err == nil && d.layout.slots > 0 {
		err = allowSlots(m, d.layout.slots+d.layout.hosts)
	}
	root, rootErr := cluster.RepoRoot()
	d.units[m] = map[string]string{}
	units := slices.Clone(d.pooled.Units)
	if d.repository != "" { // under systemd, the agent's unit starts it
		units = append(units, backupUnit)
	}
	for _, name := range units {
		text, readErr := os.ReadFile(filepath.Join(root, "deploy", "systemd", name+".service"))
		d.units[m][name] = string(text)
		err = errors.Join(err, readErr)
	}
	return errors.Join(err, rootErr)
}

// allowSlots sets max_replication_slots for the new cluster, so that n slots fit beside the usual ten.
func allowSlots(m *machine, n int) error {
	var config map[string]any
	text, err := os.ReadFile(m.Path(configFile))
	if err := errors.Join(err, yaml.Unmarshal(text, &config)); err != nil {
		return err
	}
	cluster.Section(config, "bootstrap", "dcs", "postgresql", "parameters")["max_replication_slots"] = n + 10
	if text, err = yaml.Marshal(config); err != nil {
		return err
	}
	return os.WriteFile(m.Path(configFile), text, 0o600)
}

// joinMachines returns a list with commas.
func joinMachines(machines []*machine, format func(*machine) string) string {
	var list []string
	for _, m := range machines {
		list = append(list, format(m))
	}
	return strings.Join(list, ",")
}

// openStore creates a client of the machine's etcd member. It connects from that machine, so no cut affects it.
func (d *deployment) openStore(m *machine, embedded bool) error {
	secret, err := os.ReadFile(m.Path("/etc/pgha/cluster.secret"))
	if err != nil {
		return err
	}
	identity, err := pki.Load(pki.Options{Secret: string(secret)})
	if err != nil {
		return err
	}
	address := m.Address + ":2379"
	verified, err := trustCA(m)
	if err != nil {
		return err
	}
	verified.ServerName, verified.NextProtos = m.Address, []string{"h2"}
	dial := func(ctx context.Context, _ string) (net.Conn, error) {
		if embedded {
			return identity.Dial(ctx, address, "h2", m.Dial, m.Dial)
		}
		conn, err := m.Dial(ctx, address)
		if err == nil && d.layout.tls {
			conn = tls.Client(conn, verified)
		}
		return conn, err
	}
	retry := backoff.Config{BaseDelay: probeInterval, Multiplier: 1, MaxDelay: probeInterval}
	client, err := clientv3.New(clientv3.Config{
		Endpoints: []string{address}, Logger: zap.NewNop(),
		DialOptions: []grpc.DialOption{
			grpc.WithContextDialer(dial),
			grpc.WithConnectParams(grpc.ConnectParams{Backoff: retry, MinConnectTimeout: 5 * time.Second}),
		},
	})
	if err == nil {
		d.stores[m] = client
	}
	return err
}

func (d *deployment) startUnits(machines []*machine) (err error) {
	for _, m := range machines {
		for name, text := range d.units[m] {
			err = errors.Join(err, m.StartUnit(name, text))
		}
	}
	return err
}

// boot powers the machines on and starts their units.
func (d *deployment) boot(ctx context.Context, machines ...*machine) error {
	d.events.Print("boot")
	return errors.Join(onEach(ctx, machines, (*machine).PowerOn), d.startUnits(machines))
}

// restore starts the machines and units that are down, and waits until the cluster has all members again.
func (d *deployment) restore(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	d.members = slices.Clone(d.Machines)
	down := slices.DeleteFunc(slices.Clone(d.Machines), func(m *machine) bool { return m.UnitActive(etcdUnit) })
	if err := errors.Join(onEach(ctx, down, (*machine).PowerOn), d.startUnits(d.Machines)); err != nil {
		return err
	}
	return d.waitWhole(ctx)
}

// close removes the deployment, and its logs unless keepLogs is set.
func (d *deployment) close(keepLogs bool) error {
	for _, m := range d.Machines {
		if text, err := os.ReadFile(m.Path(dataDirOf(m) + ".pgha/postgres.log")); err == nil && keepLogs {
			_ = os.WriteFile(filepath.Join(d.Dir, m.Name+".postgres.log"), text, 0o644) // only for diagnosis
		}
	}
	for _, client := range d.stores {
		_ = client.Close() // it has written nothing
	}
	err := errors.Join(d.Close(), d.logFile.Close(), os.RemoveAll(d.repository))
	if keepLogs {
		return err
	}
	return errors.Join(err, os.RemoveAll(d.Dir))
}

// waitWhole waits until the store lists exactly the members, and all standbys stream with TLS and are in the quorum.
func (d *deployment) waitWhole(ctx context.Context) error {
	return await(ctx, 500*time.Millisecond, func(ctx context.Context) error {
		if err := d.checkKeys(ctx); err != nil {
			return fmt.Errorf("the cluster is not ready: %w", err)
		}
		n, err := d.monitor(ctx, "SELECT count(*) FROM pg_stat_replication JOIN pg_stat_ssl USING (pid) "+
			"WHERE ssl AND state = 'streaming' AND sync_state = 'quorum'")
		if err == nil && int(n[0]) < len(d.members)-1 {
			return fmt.Errorf("the cluster is not ready: %d standbys are in the quorum", n[0])
		}
		return err
	})
}

// checkKeys checks the member keys and the sync key, and sorts the leader first.
func (d *deployment) checkKeys(ctx context.Context) error {
	response, err := d.stores[d.members[0]].Get(ctx, keyPrefix, clientv3.WithPrefix())
	if err != nil {
		return err
	}
	type value struct {
		State    string `json:"state"`
		Leader   string `json:"leader"`
		Standbys string `json:"sync_standby"`
	}
	keys := map[string]value{}
	for _, kv := range response.Kvs {
		var v value
		if json.Unmarshal(kv.Value, &v) == nil {
			keys[strings.TrimPrefix(string(kv.Key), keyPrefix)] = v
		}
	}
	voters := append(strings.Split(keys["sync"].Standbys, ","), keys["sync"].Leader)
	for _, m := range d.Machines {
		i, state := slices.Index(d.members, m), keys["members/"+m.Name].State
		if expected := i >= 0; expected != (state == "running") || expected != slices.Contains(voters, m.Name) {
			return fmt.Errorf("%s has the state %q, and the sync key lists %v", m.Name, state, voters)
		}
		if m.Name == keys["sync"].Leader {
			d.members[0], d.members[i] = m, d.members[0]
		}
	}
	return nil
}

// probeInterval is the precision of the time that waitRecoverable returns.
const probeInterval = 50 * time.Millisecond

// waitRecoverable returns the time by which etcd has had a leader and each server has accepted connections.
func (d *deployment) waitRecoverable(ctx context.Context) (time.Duration, error) {
	election, elected := context.WithCancel(ctx)
	defer elected()
	var all sync.WaitGroup
	for m, client := range d.stores {
		status := clientv3.NewMaintenanceFromMaintenanceClient(
			clientv3.RetryMaintenanceClient(client, client.ActiveConnection()), client)
		all.Go(func() {
			for again := true; again; again = wait.Sleep(election, probeInterval) {
				if s, err := status.Status(election, ""); err == nil && s.Leader == s.Header.MemberId {
					d.events.Printf("%s leads etcd", m.Name)
					elected()
				}
			}
		})
		all.Go(func() {
			for again := true; again; again = wait.Sleep(ctx, probeInterval) {
				if _, ready := m.Postmaster(dataDirOf(m)); ready {
					d.events.Printf("the server of %s runs", m.Name)
					return
				}
			}
		})
	}
	all.Wait()
	if ctx.Err() != nil {
		return 0, fmt.Errorf("etcd has no leader, or a server does not run: %w", ctx.Err())
	}
	return cluster.Mono(), nil
}

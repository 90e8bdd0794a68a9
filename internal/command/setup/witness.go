package setup

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
)

// A witness runs only etcd. Its name identifies it in etcd's member list (cluster.IsWitness), so there is no setting
// that could disagree with the membership.

const witnessFormat = `# Written by "pgha-agent init" for a witness, which runs only pgha-etcd.
scope: %q
name: %q

pgha:
  state_dir: %q
  tls:
    secret_file: %q
`

// twoCopies states the guarantees of the default mode with a witness.
const twoCopies = `
The witness has no data, so there are two copies. While both servers are up, commits wait for the
standby, and a failover loses none of them. With one server left, commits continue after a few
seconds on that copy alone: they are lost with it, and there is no automatic failover until the
other has caught up. To block commits instead:

    pghactl edit-config -s synchronous_mode_strict=true
`

const strictWithWitness = `
The cluster is in strict mode. With two servers, commits block while either one is down. To let them
continue on one copy, with which they would be lost:

    pghactl edit-config -s synchronous_mode_strict=false
`

// witnessConfig returns the configuration at path if it is that of a witness, and otherwise nil.
func witnessConfig(path string) *config.Config {
	if _, err := readOwnFile(path); err != nil {
		return nil
	}
	c, err := config.LoadClient(path, nil)
	if err != nil || c.PostgreSQL.DataDir != "" || !cluster.IsWitness(c.Name) {
		return nil
	}
	return c
}

// isWitness reports whether this host is or becomes a witness. On a new host, it completes o.
func (o *Options) isWitness(ctx context.Context, console Console) (bool, error) {
	configured := witnessConfig(o.Config) != nil
	if exists(o.Config) && (!configured || o.Token != "-") {
		return configured, nil
	}
	m, err := inspectNetwork()
	if err == nil {
		err = complete(ctx, o, m, console)
	}
	if err != nil || configured || o.Join {
		return configured || o.Witness, err
	}
	return o.isPlannedWitness(ctx, m), nil
}

// isPlannedWitness reports whether the token of a new cluster names this host as its witness.
func (o Options) isPlannedWitness(ctx context.Context, m machine) bool {
	_, choices, err := parseToken(o.Token)
	if err != nil || choices.WitnessHost == "" || len(o.Hosts) > 0 && !slices.Equal(o.Hosts, choices.Hosts) {
		return false
	}
	o.Hosts = choices.Hosts
	address, _, err := locate(ctx, o, m)
	return err == nil && address == choices.WitnessHost
}

// chooseWitness applies --witness on a server of a new cluster. o has the flags.
func (p *plan) chooseWitness(o Options) error {
	const hint = "on the first server, list the witness last: --hosts SERVER,SERVER,WITNESS --witness"
	if i := slices.Index(p.Hosts, p.WitnessHost); i != wantedVoters-1 || p.Address == p.WitnessHost {
		p.WitnessHost = "" // a restore may be on other hosts
	}
	switch {
	case !p.Witness || p.WitnessHost != "":
		return nil
	case len(p.Hosts) != wantedVoters:
		return flagError("witness", "", "needs exactly three hosts", hint)
	case len(o.Hosts) == 0 || p.Address != p.Hosts[0]:
		return flagError("witness", "", "the token is that of a cluster without a witness", hint)
	}
	p.WitnessHost = p.Hosts[wantedVoters-1]
	return nil
}

// findWitness sets the witness on a server that is already set up.
func (p *plan) findWitness(ctx context.Context) error {
	_ = p.withStore(func(store dcs.Store, _ *pki.Identity) error { // clients skip a host without their port
		ctx, cancel := context.WithTimeout(ctx, localTimeout)
		defer cancel()
		if inspector, ok := store.(dcs.Inspector); ok {
			for _, m := range inspector.Members(ctx) {
				if cluster.IsWitness(m.Name) {
					p.WitnessHost = hostOf(m.Endpoint)
				}
			}
		}
		return nil
	})
	if forming := !hasFiles(p.DataDir) || exists(adoptionFile(p.Config)); forming && !p.Join {
		p.WitnessHost = cmp.Or(p.WitnessHost, p.plannedWitness())
	}
	if p.Witness && (p.Join || p.WitnessHost == "") {
		return flagError("witness", "", "this host is a server, and remains one",
			"to replace a lost host by a witness, run pgha-agent init --token - --join --witness on a new host")
	}
	return nil
}

// plannedWitness returns the witness of a cluster whose etcd has not formed: the host that the proxy omits.
func (p *plan) plannedWitness() string {
	if len(p.Hosts) != wantedVoters {
		return ""
	}
	last := p.Hosts[wantedVoters-1]
	text, _ := os.ReadFile(p.poolerEnvFile()) // an interrupted run has not written it
	servers := regexp.MustCompile(`(?m)^PGHA_PROXY_MEMBERS=(.*)$`).FindSubmatch(text)
	_, choices, _ := parseToken(p.Token)
	if servers == nil && (p.Witness || choices.WitnessHost == last) ||
		servers != nil && !slices.Contains(splitHosts(string(servers[1])), hostPort(last, p.Port)) {
		return last
	}
	return ""
}

// noteWitness sets the witness that the cluster has after a join. It refuses a witness that adds no fault tolerance.
func (p *plan) noteWitness(members []admin.MemberInfo) error {
	p.WitnessHost = ""
	for _, m := range members {
		if cluster.IsWitness(m.Name) && m.Role == "" && !p.seat.removes(m) {
			p.WitnessHost = hostOf(m.EtcdEndpoint)
		}
	}
	switch {
	case !cluster.IsWitness(p.Name) || !p.Witness:
		return nil
	case !p.voter:
		return flagError("witness", "", "etcd already has three working voters",
			"stop the host that the witness is to replace, or omit --witness to add a server")
	case p.WitnessHost != "" && p.WitnessHost != p.Address:
		return flagError("witness", "", "the cluster already has a witness, "+p.WitnessHost, "omit --witness to add a server")
	}
	p.WitnessHost = p.Address
	return nil
}

// witnessPlan returns the plan of a witness. With --join, a token with a new secret replaces that of an existing one,
// provided that the cluster accepts it.
func witnessPlan(ctx context.Context, o Options, m machine) (_ *plan, err error) {
	p := basePlan(o)
	p.Witness, p.voter = true, true
	if c := witnessConfig(o.Config); c != nil {
		if err := p.restoreWitness(c); err != nil {
			return nil, err
		}
	} else {
		if err := p.useToken(); err != nil {
			return nil, err
		}
		if p.Address, p.EtcdListen, err = locate(ctx, p.Options, m); err != nil {
			return nil, err
		}
		shortName, _, _ := strings.Cut(m.hostname, ".")
		if p.Name = cmp.Or(o.Name, shortName); !cluster.IsWitness(p.Name) {
			p.Name += "-witness"
		}
		if err := p.validate(); err != nil {
			return nil, err
		}
	}
	p.EtcdListen = cmp.Or(p.EtcdListen, m.listenAddress(p.Address))
	if !p.Join {
		return p, nil
	}
	if err := p.avoidSuperseded(ctx); err != nil {
		return nil, err
	}
	return p, p.planSeat(ctx)
}

func (p *plan) restoreWitness(c *config.Config) (err error) {
	if p.existing, err = readOwnFile(p.Config); err != nil {
		return err
	}
	p.Cluster, p.Name = c.Scope, c.Name
	p.Address = hostOf(c.Pgha.Etcd.AdvertiseClient)
	p.EtcdDir = c.Pgha.Etcd.DataDir
	p.Hosts = hostsOf(slices.Concat(c.KnownEtcdMembers(), c.Pgha.Etcd.Seeds))
	p.token, _ = findToken(p.secretText())
	if p.Token == "" {
		return nil
	}
	given, choices, err := tokenFlag(p.Token)
	if err != nil {
		return err
	}
	if p.newSecret = given != p.token; p.newSecret && !p.Join || choices.Cluster != p.Cluster {
		return flagError("token", "", "this witness was set up with another token",
			"if the cluster's token was rotated, add --join")
	}
	p.token, p.Hosts = given, hostsOf(endpoints(slices.Concat(p.Hosts, choices.Hosts), etcdClientPort))
	return nil
}

func (p *plan) witnessConfiguration() string {
	if p.existing == nil {
		return fmt.Sprintf(witnessFormat, p.Cluster, p.Name, p.EtcdDir, p.SecretFile) + p.etcdSection()
	}
	text := string(p.existing)
	if p.Join {
		text = regexp.MustCompile(`(?m)^    seeds: \[.*\]$`).
			ReplaceAllLiteralString(text, "    seeds: ["+quoteList(endpoints(p.Hosts, etcdClientPort))+"]")
	}
	return text
}

// witnessChanges is like changes for a witness.
func (p *plan) witnessChanges(ctx context.Context) (changes []change, _ error) {
	if p.existing == nil {
		released := map[int]bool{
			p.Port: true, restPort: true, primaryPort: true, replicaPort: true, healthPort: true,
			pooledPrimaryPort: true, pooledReplicaPort: true, proxyMetricsPort: true,
		}
		if err := cmp.Or(p.checkLeftovers(), p.checkPorts(ctx, released)); err != nil {
			return nil, err
		}
	}
	if _, err := user.Lookup("postgres"); err != nil && os.Geteuid() == 0 {
		// The values are those of Debian's package, which keeps an existing user.
		changes = append(changes, change{"Created the user postgres, which runs etcd.", func() error {
			_, err := run(ctx, "useradd", "--system", "--user-group", "--home-dir", "/var/lib/postgresql",
				"--shell", "/bin/bash", "postgres")
			return err
		}})
	}
	secret, identity, err := p.identity()
	if err != nil {
		return nil, err
	}
	// After a rotation, the secret is written last, so that a repeated command still sees a new one.
	files := []file{
		{path: p.Config, text: p.witnessConfiguration(), update: true},
		{path: p.CAFile, text: string(identity.BundlePEM()), update: true, public: true},
		{path: p.SecretFile, text: secret + "\n", update: p.newSecret},
	}
	if p.existing == nil {
		files = []file{files[2], files[0], files[1]}
	}
	for _, f := range files {
		if err := f.checkDirectory(); err != nil {
			return nil, err
		}
		if old, err := os.ReadFile(f.path); err != nil || f.update && string(old) != f.text {
			changes = append(changes, change{"Wrote " + f.path + ".", func() (err error) {
				if f.group, err = lookupGroup("postgres", "create that user"); err != nil {
					return err
				}
				return f.write()
			}})
		}
	}
	if p.newSecret && p.startsUnits() {
		changes = append(changes, change{"Restarted pgha-etcd with the new secret.", func() error { return restartEtcd(ctx) }})
	}
	if p.existing != nil && p.Join {
		return append(changes, p.seatChanges(ctx)...), nil
	}
	if p.startsUnits() && !unitIs(ctx, "pgha-etcd", "enabled") {
		changes = append(changes, systemctl(ctx, "Enabled and started pgha-etcd.", "enable", "--now", "pgha-etcd"))
	}
	return changes, nil
}

func restartEtcd(ctx context.Context) error {
	if err := stopEtcdNow(ctx); err != nil {
		return err
	}
	return systemctl(ctx, "", "start", "pgha-etcd").apply()
}

// runWitness is Run on a witness.
func runWitness(ctx context.Context, o Options, console Console) error {
	m, err := inspectNetwork()
	if err != nil {
		return err
	}
	if o.Config, err = filepath.Abs(o.Config); err != nil {
		return flagError("config", "", err.Error(), "use an absolute path")
	}
	if o.Pooler || o.changesClients() {
		return flagError("witness", "", "a witness has no ports for clients", "run the command on the servers")
	}
	p, err := witnessPlan(ctx, o, m)
	if err != nil {
		return err
	}
	if p.newSecret && !p.seat.seated {
		return flagError("token", "", "this witness is not a member of the cluster of this token", tokenHint)
	}
	if o.DryRun {
		_, err := fmt.Fprint(console.Out, p.witnessConfiguration())
		return err
	}
	p.Pooler = false // of the token
	var changes []change
	if o.Token != "" || o.Join {
		if changes, err = p.witnessChanges(ctx); err != nil {
			return err
		}
		if err := p.confirmSeat(console); err != nil {
			return err
		}
		changes = append(p.removals(ctx, console.Err), changes...)
	}
	if err := p.apply(changes, console); err != nil {
		return err
	}
	return p.printWitness(ctx, console, changes)
}

func (p *plan) printWitness(ctx context.Context, console Console, changes []change) error {
	if p.Format == "json" {
		texts := []string{}
		for _, c := range changes {
			texts = append(texts, c.text)
		}
		return json.NewEncoder(console.Out).Encode(map[string]any{
			"changed": len(changes) > 0, "changes": texts, "cluster": p.Cluster, "member": p.Name, "hosts": p.Hosts,
			"units": []string{"pgha-etcd"},
		})
	}
	text := fmt.Sprintf("This host is the witness %s of cluster %s. Check the cluster with \"pghactl list\".\n"+
		"For the token and the connection strings, run \"pgha-agent init\" on a server.\n", p.Name, p.Cluster)
	if !p.startsUnits() && p.existing == nil {
		text += "\nStart pgha:\n\n    systemctl enable --now pgha-etcd\n"
	}
	if p.Join && p.existing == nil {
		_ = p.withCluster(func(c *admin.Client) error { // the guide also has these notes
			state, err := c.Load(ctx)
			if err == nil && state.Config.StrictSync() {
				text += strictWithWitness
			} else if err == nil && state.Config.SyncMode != "" {
				text += twoCopies
			}
			return err
		})
	}
	_, err := fmt.Fprint(console.Out, text)
	return err
}

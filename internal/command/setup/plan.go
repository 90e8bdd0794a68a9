package setup

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/tuning"
	"github.com/pgha/pgha/internal/profile"
)

// plan is one run of init: the host that it will leave, and the facts that this depends on.
type plan struct {
	*host
	old   *host // as it is stored, or nil on a new host
	flags Options
	// current has the cluster's present state for the output, if this run keeps the stored one; see takeState.
	current *host
	// config is the agent's configuration, with the operator's own file. On a new host, finish sets it.
	config *config.Config
	// settings holds the cluster's settings before this run, as far as they are known.
	settings config.Dynamic

	first bool // this run has generated the token, or plans a restore
	// adopting is set while this run adopts the server of this host.
	adopting bool
	seat     seat        // set only with --join
	restore  restoration // set only on a new first host of a restore
	// backup is the cluster's backup section. It is set only on a new host.
	backup config.Backup

	// appPassword is the initial password of the role app. Only the host that has created the cluster has it.
	appPassword string
	// hasAppRole is set if the cluster has the role app although AppVerifier is empty, as after a restore.
	hasAppRole bool
}

// newPlan returns the plan for a host that init has not set up.
func newPlan(ctx context.Context, o Options, m machine) (_ *plan, err error) {
	p := &plan{flags: o, host: &host{
		Choices: o.Choices, Site: o.Site, BinDir: o.BinDir, DataDir: o.DataDir, configFile: o.Config,
	}}
	if err := p.useToken(); err != nil {
		return nil, err
	}
	if err := p.identify(ctx, m); err != nil {
		return nil, err
	}
	if err := p.validate(); err != nil {
		return nil, err
	}
	if p.isWitness() { // it needs none of the other choices, such as the credentials of the backups
		p.Choices = Choices{Cluster: p.Cluster, Hosts: p.Hosts, WitnessHost: p.WitnessHost, Port: p.Port}
	} else if m.postgresErr != nil {
		return nil, errhint.With(m.postgresErr, "install the PostgreSQL server package")
	}
	if p.backup, err = p.parseBackup(); err != nil {
		return nil, err
	}
	if o.Join {
		if err := p.join(ctx); err != nil {
			return nil, err
		}
	}
	p.Seeds = p.Hosts
	if p.isWitness() {
		return p, nil
	}
	return p, p.planServer(ctx, m)
}

// useToken takes the secret and the cluster's choices from --token. Without that flag, it generates a secret and
// applies the defaults.
func (p *plan) useToken() (err error) {
	o, secret := p.flags, newSecret()
	switch {
	case o.Token != "":
		if secret, p.Choices, err = parseToken(o.Token); err != nil {
			return err
		}
	case o.Join:
		return flagError("token", "", "required with --join", tokenHint)
	default:
		p.first = true
		p.Cluster = cmp.Or(p.Cluster, defaultCluster)
		p.Port = cmp.Or(p.Port, defaultPort)
		p.SynchronousMode = cmp.Or(p.SynchronousMode, profile.SynchronousMode)
	}
	p.Secrets = []string{secret}
	const addLater = "to add it, run pgha-agent init with this flag on each host of the running cluster"
	switch {
	case o.Join: // the running cluster has the current values, with which join compares the flags
		p.PGVersion, p.WitnessHost = o.PGVersion, ""
		p.VIP, p.DNSName = o.VIP, o.DNSName
		p.Pooler = p.Pooler || o.Pooler
	case o.Restore && o.Token != "":
		p.relocate()
	case o.Pooler && !p.Pooler:
		return flagError("pooler", "", "the token is that of a cluster without the pooler",
			"run pgha-agent init --pooler on the first host, and use the token that it prints")
	}
	if err := p.derivePasswords(secret); err != nil {
		return err
	}
	return cmp.Or( // these only compare
		conflict("vip", o.VIP, p.VIP, "the token", addLater),
		conflict("dns-name", o.DNSName, p.DNSName, "the token", addLater),
		p.checkFlags(o.Choices, "the token"),
	)
}

// checkFlags fails if a flag contradicts c, which comes from source.
func (c Choices) checkFlags(flags Choices, source string) error {
	return cmp.Or(
		conflict("hosts", strings.Join(flags.Hosts, ","), strings.Join(c.Hosts, ","), source,
			"to add a member, run pgha-agent init --join on it; to start again, see "+
				"/usr/share/doc/pgha/docs/getting-started/hosts.md"),
		conflict("cluster", flags.Cluster, c.Cluster, source, ""),
		conflict("port", flags.Port, c.Port, source, ""),
		conflict("pg-version", flags.PGVersion, c.PGVersion, source, "to change the version, run pghactl upgrade"),
		conflict("synchronous-mode", flags.SynchronousMode, c.SynchronousMode, source,
			"to change the mode, run pghactl edit-config --set synchronous_mode=MODE"),
		conflict("backup", flags.Backup, c.Backup, source,
			"to change the backups, run pghactl edit-config --set pgha.backup.to=URL"),
	)
}

// identify sets the address, the name and the role of a new host.
func (p *plan) identify(ctx context.Context, m machine) (err error) {
	o := p.flags
	o.Hosts = p.Hosts
	if p.Address, p.EtcdListen, err = m.locate(ctx, o); err != nil {
		return err
	}
	switch later := p.Address != p.Hosts[0]; {
	case later && p.first:
		return flagError("token", "", "required, because this host ("+p.Address+") is not the first in --hosts",
			"run pgha-agent init on "+p.Hosts[0]+" first, then run the command that it prints on this host")
	case later && o.Restore && (len(p.flags.Hosts) > 0 || o.Backup != "" || o.target() != config.RecoveryTarget{}):
		return flagError("restore", "", "this host ("+p.Address+") is not the first in --hosts",
			"run this command on "+p.Hosts[0]+", then run the command that it prints on this host")
	}
	p.Voter = slices.Contains(p.Hosts, p.Address)
	shortName, _, _ := strings.Cut(m.hostname, ".")
	p.Name = cmp.Or(o.Name, shortName)
	if err := p.chooseWitness(); err != nil {
		return err
	}
	witness := o.Join && o.Witness || p.Address == p.WitnessHost
	switch {
	case witness && o.changesClients():
		return noClientsOnWitness()
	case witness && !p.isWitness():
		p.Name += "-witness"
	case !witness && p.isWitness():
		return flagError("name", p.Name, "such names are reserved for witnesses", "choose another one with --name")
	}
	return nil
}

func noClientsOnWitness() error {
	return flagError("witness", "", "a witness has no ports for clients", "run the command on the servers")
}

// chooseWitness applies --witness on a host of a new cluster.
func (p *plan) chooseWitness() error {
	const hint = "on the first server, list the witness last: --hosts SERVER,SERVER,WITNESS --witness"
	if slices.Index(p.Hosts, p.WitnessHost) != wantedVoters-1 {
		p.WitnessHost = "" // a restore may be on other hosts
	}
	switch {
	case !p.flags.Witness || p.flags.Join || p.WitnessHost != "":
		return nil
	case len(p.Hosts) != wantedVoters:
		return flagError("witness", "", "needs exactly three hosts", hint)
	case len(p.flags.Hosts) == 0 || p.Address != p.Hosts[0]:
		return flagError("witness", "", "the token is that of a cluster without a witness", hint)
	}
	p.WitnessHost = p.Hosts[wantedVoters-1]
	return nil
}

// planServer completes the plan of a new host that runs PostgreSQL.
func (p *plan) planServer(ctx context.Context, m machine) (err error) {
	if err := p.takeBackupOptions(m.environ); err != nil {
		return err
	}
	p.Restored = p.flags.Restore
	if p.Restored && p.Address == p.Hosts[0] {
		if err := p.planRestore(ctx); err != nil {
			return err
		}
	}
	p.chooseBackupMarker()
	if p.BinDir, p.PGVersion, err = m.findPostgres(ctx, p.BinDir, p.PGVersion); err != nil {
		return p.explainMissingVersion(err)
	}
	p.DataDir = cmp.Or(p.DataDir, filepath.Join(baseDir, strconv.Itoa(p.PGVersion), p.Cluster))
	p.Parameters = map[string]string{"unix_socket_directories": "/run/postgresql"}
	p.readAppPassword()
	if p.createsAppRole() {
		// It does not derive from the token, so that a new token does not lock the applications out.
		p.appPassword = cmp.Or(p.appPassword, rand.Text())
		if p.AppVerifier, err = postgres.SCRAMVerifier(p.appPassword); err != nil {
			return err
		}
	}
	switch {
	case p.Restored:
		return p.setRestoredSettings()
	case p.Adopted != "":
		return p.setAdoptedSettings(nil)
	}
	p.Settings, err = json.Marshal(p.newSettings())
	return err
}

func (p *plan) createsAppRole() bool { return p.first && !p.Restored && p.Adopted == "" }

func (p *plan) readAppPassword() {
	if text, err := readOwnFile(p.path(appPasswordFile)); err == nil && !p.Restored {
		p.appPassword = strings.TrimSpace(string(text))
	}
}

// existingPlan returns the plan for a host that is set up. It follows the operator's own file, and the members and
// settings that the agent has saved. It makes no request.
func existingPlan(o Options, old *host) (_ *plan, err error) {
	current := *old
	p := &plan{host: &current, old: old, flags: o}
	if p.config, err = p.loadConfig(); err != nil {
		return nil, err
	}
	p.Name = p.config.Name
	p.followEtcdMembers()
	if p.isWitness() {
		return p, nil
	}
	p.DataDir = p.config.PostgreSQL.DataDir
	p.settings.Clients = config.Clients{VIP: p.VIP, DNSName: p.DNSName}
	if text, err := readPostgresFile(filepath.Join(p.config.Pgha.StateDir, config.SavedDynamicFile)); err == nil {
		if settings, _, err := config.ParseDynamic(text); err == nil {
			choices := p.Choices
			choices.takeSettings(settings)
			choices.Adopted = old.Adopted // it selects pgha's roles, which an edit of the settings does not create
			// The agents tolerate some invalid settings, which must not prevent a recovery either.
			if choices.validate() == nil {
				p.settings, p.Choices = settings, choices
			}
		}
	}
	version, _ := readPostgresFile(filepath.Join(p.DataDir, "PG_VERSION")) // it is missing before the first start
	if major, err := strconv.Atoi(strings.TrimSpace(string(version))); err == nil {
		p.PGVersion = major
	}
	if text, err := readBackupOptionsFile(); err == nil && len(p.backupSection()) > 0 {
		p.BackupOptions = parseBackupOptions(text)
		old.BackupOptions = p.BackupOptions // a repair keeps them too
	}
	p.readAppPassword()
	p.hasAppRole = p.Restored
	return p, p.validate()
}

// followEtcdMembers sets Hosts to the etcd members that this host has seen last.
func (p *plan) followEtcdMembers() {
	var known []string
	for _, address := range p.config.KnownEtcdMembers() {
		known = append(known, hostOf(address))
	}
	// While a new cluster forms, etcd has only some of its members.
	forming := !p.hasRun() && all(known, func(address string) bool { return slices.Contains(p.Seeds, address) })
	if validateHosts(known) == nil && !forming && !sameElements(known, p.Hosts) {
		p.Hosts = known
	}
}

// changedPlan is existingPlan with the flags of init and the state of the running cluster. It fails if a flag
// contradicts the host: only its address can change, and the pooler and addresses for clients can be added.
func changedPlan(ctx context.Context, o Options, m machine, old *host) (*plan, error) {
	p, err := existingPlan(o, old)
	if err != nil {
		return nil, err
	}
	tokenHosts, err := p.checkToken()
	if err != nil {
		return nil, err
	}
	if err := p.checkUnchanged(); err != nil {
		return nil, err
	}
	if p.isWitness() && o.changesClients() {
		return nil, noClientsOnWitness()
	}
	if err := p.addClients(); err != nil {
		return nil, err
	}
	if !p.isWitness() {
		p.findAppRole(ctx, m)
		p.followCluster(ctx)
		if o.Witness && (o.Join || p.WitnessHost == "") {
			return nil, flagError("witness", "", "this host is a server, and remains one",
				"to replace a lost host by a witness, run pgha-agent init --token - --join --witness on a new host")
		}
	}
	if o.Address != "" && o.Address != p.Address {
		return p, p.move(ctx, m)
	}
	if !o.Join {
		current := *p.host
		p.current = &current
		p.takeState(old)
		return p, nil
	}
	p.Members = slices.Concat(p.Members, p.Seeds, tokenHosts) // any of them may lead to the cluster
	if err := p.join(ctx); err != nil {
		return nil, err
	}
	if p.Secrets[0] != old.Secrets[0] && !p.seat.seated {
		return nil, flagError("token", "", "this witness is not a member of the cluster of this token", tokenHint)
	}
	if !sameElements(p.Seeds, p.Hosts) {
		p.Seeds = p.Hosts
	}
	return p, nil
}

// takeState copies the values that follow the running cluster, and that only the token and the connection strings need.
// They are stored by a join or a move, so that repeating any other command changes nothing.
func (h *host) takeState(from *host) {
	h.Hosts, h.Members = from.Hosts, from.Members
	h.WitnessHost = from.WitnessHost
	h.PGVersion = from.PGVersion
	h.SynchronousMode = from.SynchronousMode
	h.Backup, h.PgBackRest = from.Backup, from.PgBackRest
}

// checkToken compares --token with the host, and returns its hosts. With --join, a witness takes the secret of a new
// token, because it has no agent that could take part in a rotation.
func (p *plan) checkToken() ([]string, error) {
	if p.flags.Token == "" {
		return nil, nil
	}
	secret, given, err := parseToken(p.flags.Token)
	switch {
	case err != nil:
		return nil, err
	case secret == p.Secrets[0]:
		p.Pooler = p.Pooler || given.Pooler && !p.isWitness()
	case !p.isWitness():
		return nil, flagError("token", "", p.configFile+" already exists and belongs to another cluster", tokenHint)
	case !p.flags.Join || given.Cluster != p.Cluster:
		return nil, flagError("token", "", "this witness was set up with another token",
			"if the cluster's token was rotated, add --join")
	default:
		p.Secrets = []string{secret}
		err = p.derivePasswords(secret)
	}
	return given.Hosts, err
}

// checkUnchanged refuses flags that contradict the host. The command that has set it up remains valid after a change
// of the cluster's members or settings.
func (p *plan) checkUnchanged() error {
	o := p.flags
	if p.isWitness() {
		return nil
	}
	first := p.old.Choices
	if settings, _, err := config.ParseDynamic(p.Settings); err == nil && len(p.Settings) > 0 {
		first.takeSettings(settings)
	}
	if slices.Equal(o.Hosts, p.Seeds) || sameElements(o.Hosts, p.Hosts) {
		o.Hosts = nil
	}
	if o.SynchronousMode == first.SynchronousMode {
		o.SynchronousMode = ""
	}
	if o.Backup == first.Backup {
		o.Backup = ""
	}
	edit := "to change the setting, put it into " + config.LocalFile(p.configFile)
	return cmp.Or( // these only compare
		p.checkFlags(o.Choices, p.configFile),
		p.checkRestoreResumes(),
		p.checkEncryption(),
		conflict("name", o.Name, p.Name, p.configFile, edit),
		conflict("site", o.Site, p.config.Site, p.configFile, edit),
		conflict("data-dir", o.DataDir, p.DataDir, p.configFile, edit),
		conflict("bin-dir", o.BinDir, p.config.PostgreSQL.BinDir, p.configFile, edit),
	)
}

const manualPoolerHint = "to set up a pooler manually, see /usr/share/doc/pgha/docs/how-to/pooling.md"

// addClients applies the flags that add the pooler or an address for clients. They cannot contradict the cluster.
func (p *plan) addClients() error {
	o := p.flags
	p.Pooler = p.Pooler || o.Pooler
	if p.addsPooler() && p.config.Pgha.Poolers.Enabled() {
		return flagError("pooler", "", config.LocalFile(p.configFile)+" lists other poolers",
			"remove the section pgha.poolers to replace them\n"+manualPoolerHint)
	}
	p.VIP, p.DNSName = cmp.Or(p.VIP, o.VIP), cmp.Or(p.DNSName, o.DNSName)
	const hint = "to change it, first run pghactl edit-config --set pgha."
	return cmp.Or(
		conflict("vip", o.VIP, p.VIP, "the cluster", hint+"vip="+o.VIP),
		conflict("dns-name", o.DNSName, p.DNSName, "the cluster", hint+"dns_name="+o.DNSName),
	)
}

// move gives the host the address in --address.
func (p *plan) move(ctx context.Context, m machine) error {
	from, to := p.Address, p.flags.Address
	listen, local := m.listenAddress(ctx, to)
	_, wasLocal := m.listenAddress(ctx, from)
	others := slices.Concat(p.Hosts, p.Members) // after an interrupted move, they have the new address of a voter
	switch behindNAT := p.EtcdListen == anyAddress && !wasLocal; {
	case p.flags.Join:
		return flagError("address", to, p.configFile+" has "+strconv.Quote(from), "to change the address, omit --join")
	case !isHost(to) || len(p.Hosts) > 1 && validateHosts([]string{from, to}) != nil:
		return flagError("address", to, "the other members cannot connect to this address", addressHint)
	case to == p.VIP || !local && slices.Contains(others, to) && (!p.Voter || slices.Contains(others, from)):
		return flagError("address", to, "another host of the cluster has this address", addressHint)
	case !local && !behindNAT:
		return flagError("address", to, "not an address of this host", "give the host its new address first")
	}
	replace := func(hosts []string) []string {
		hosts = slices.Clone(hosts)
		if i := slices.Index(hosts, from); i >= 0 && !slices.Contains(hosts, to) {
			hosts[i] = to
		}
		return hosts
	}
	p.Address, p.EtcdListen = to, listen
	p.Hosts, p.Seeds = replace(p.Hosts), replace(p.Seeds)
	p.setMembers(slices.DeleteFunc(slices.Clone(p.Members), func(address string) bool { return address == from }))
	if p.WitnessHost == from {
		p.WitnessHost = to
	}
	return nil
}

// finish validates the host, and derives the values that depend on the others.
func (p *plan) finish() (err error) {
	if err := p.validate(); err != nil {
		return err
	}
	if p.config, err = p.loadConfig(); err != nil || p.isWitness() {
		return err
	}
	text, _ := p.render("pgha.yml") // loadConfig has just done so
	if _, err := config.Parse(p.configFile, []byte(text), nil); err != nil {
		return fmt.Errorf("these flags do not result in a valid configuration:\n%w", err)
	}
	// The share never grows, because a cluster that has lost a host will get another.
	share := tuning.PoolerConnections(profile.MaxConnections, len(p.clientHosts()))
	p.PoolerConnections = min(share, cmp.Or(p.PoolerConnections, share))
	if p.Pooler {
		p.PoolerNames = slices.Concat([]string{hostOf(p.config.PostgreSQL.ConnectAddress), "localhost", "127.0.0.1"},
			p.config.Pgha.TLS.Hosts, p.clients().Names())
	}
	return nil
}

// clients returns the addresses for clients that the cluster has after this run.
func (p *plan) clients() config.Clients {
	return config.Clients{Proxy: p.settings.Clients.Proxy, VIP: p.VIP, DNSName: p.DNSName}
}

func (p *plan) addsPooler() bool { return p.Pooler && (p.old == nil || !p.old.Pooler) }

func (p *plan) moves() bool { return p.old != nil && p.old.Address != p.Address }

// hasRun reports whether the member has been started. Its services are then the operator's: a stopped one stays so.
func (p *plan) hasRun() bool {
	if p.isWitness() {
		return hasFiles(p.config.Pgha.Etcd.DataDir)
	}
	return hasFiles(p.config.PostgreSQL.DataDir) && p.Adoption == nil
}

// restoring reports whether this host takes part in a restore that has not brought it any data yet.
func (p *plan) restoring() bool { return p.Restored && !hasFiles(p.DataDir) }

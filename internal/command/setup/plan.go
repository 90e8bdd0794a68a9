package setup

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/netip"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/base/versions"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// plan holds validated options with all defaults filled in.
type plan struct {
	Options
	EtcdListen string // the local IP address that etcd binds to
	EtcdDir    string
	// SecretFile holds the cluster secret and CAFile the certificate for clients. Both are next to Config.
	SecretFile, CAFile string
	first              bool // this run has generated the token, or plans a restore
	// adopting is set while a server of this host is adopted. server describes it, unless the handover has begun.
	adopting bool
	server   *server
	// existing is the content of the configuration file, or nil on a new host.
	existing []byte
	// hasPooler is set if the existing configuration already includes the pooler.
	hasPooler bool
	// tlsHosts holds further names for the certificate of the pooler, from pgha.tls.hosts.
	tlsHosts []string
	// failoverTimeout is the setting of the running cluster, or zero.
	failoverTimeout time.Duration
	// clusterHBA is the pg_hba of the running cluster. It is set only with Join.
	clusterHBA []string
	// backup is the cluster's backup section. It is set only on a new host.
	backup config.Backup
	token  token
	// voter is set if this host runs etcd. seat is set only with --join.
	voter bool
	seat  seat
	// newSecret is set if the token replaces the secret of a witness.
	newSecret bool
	// memberHosts holds the hosts of the registered members, if the cluster is running.
	memberHosts []string
	// restore is set on the first host of a restore, unless it is already configured.
	restore restoration
	// hasAppRole is set if the cluster has the role app although AppVerifier is empty, as after a restore.
	hasAppRole bool
	// adminVerifier stands for the password on a command line, which other users can read.
	adminVerifier string

	// appPassword is the initial password of the role app. Only the host that has created the cluster has it.
	appPassword string
}

const hostsHint = "list the addresses of all members, in the same order on each: --hosts 10.0.0.1,10.0.0.2,10.0.0.3"

// isName reports whether s is safe as a DNS name, a path element and an unquoted shell word.
func isName(s string) bool {
	return regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_.-]*$`).MatchString(s)
}

func basePlan(o Options) *plan {
	dir := filepath.Dir(o.Config)
	return &plan{
		Options: o, EtcdDir: filepath.Join(baseDir, "etcd"),
		SecretFile: filepath.Join(dir, secretFileName), CAFile: filepath.Join(dir, pki.CAFileName),
	}
}

// newPlan returns the plan for a host that has no configuration.
func newPlan(ctx context.Context, o Options, m machine) (_ *plan, err error) {
	p := basePlan(o)
	if err := p.useToken(); err != nil {
		return nil, err
	}
	if err := p.prepareAppRole(); err != nil {
		return nil, err
	}
	if p.Address, p.EtcdListen, err = locate(ctx, p.Options, m); err != nil {
		return nil, err
	}
	if p.first && p.Address != p.Hosts[0] {
		return nil, flagError("token", "", "required, because this host ("+p.Address+") is not the first in --hosts",
			"run pgha-agent init on "+p.Hosts[0]+" first, then run the command that it prints on this host")
	}
	if err := p.chooseWitness(o); err != nil {
		return nil, err
	}
	p.voter = slices.Contains(p.Hosts, p.Address)
	p.EtcdListen = cmp.Or(p.EtcdListen, m.listenAddress(p.Address))
	shortName, _, _ := strings.Cut(m.hostname, ".")
	p.Name = cmp.Or(o.Name, shortName)
	if err := p.validate(); err != nil {
		return nil, err
	}
	if err := p.parseBackup(); err != nil {
		return nil, err
	}
	if p.Join {
		if err := p.inspectCluster(ctx); err != nil {
			return nil, err
		}
	}
	if err := p.readBackupOptions(m.environ); err != nil {
		return nil, err
	}
	if p.Restore {
		if err := p.planRestore(ctx, o); err != nil {
			return nil, err
		}
	}
	if p.BinDir, p.PGVersion, err = findPostgres(ctx, p.Options, m); err != nil {
		return nil, p.explainMissingVersion(err)
	}
	p.DataDir = cmp.Or(o.DataDir, filepath.Join(baseDir, strconv.Itoa(p.PGVersion), p.Cluster))
	p.adminVerifier, err = postgres.SCRAMVerifier(p.token.password(adminUser))
	if err == nil && p.Restore && p.first {
		err = p.renderRestore(o)
	}
	return p, err
}

// useToken takes the cluster's choices from --token. Without that flag, it generates a token and applies the defaults.
func (p *plan) useToken() (err error) {
	if p.Token == "" {
		if p.Join {
			return flagError("token", "", "required with --join", tokenHint)
		}
		p.first, p.token = true, newToken()
		if t, ok := p.interruptedToken(); ok {
			p.token = t
		}
		p.Cluster, p.Port = cmp.Or(p.Cluster, defaultCluster), cmp.Or(p.Port, defaultPort)
		p.SynchronousMode = p.synchronousMode()
		return nil
	}
	var choices Choices
	if p.token, choices, err = tokenFlag(p.Token); err != nil {
		return err
	}
	if p.Join { // the cluster may have been upgraded
		choices.PGVersion, choices.WitnessHost = p.PGVersion, ""
		choices.VIP, choices.DNSName = p.VIP, p.DNSName
	}
	if p.Restore {
		p.relocate(&choices)
	}
	const addLater = "to add it, run pgha-agent init with this flag on each host of the running cluster"
	if err := cmp.Or(conflict("vip", p.VIP, choices.VIP, "the token", addLater),
		conflict("dns-name", p.DNSName, choices.DNSName, "the token", addLater)); err != nil {
		return err
	}
	if p.Pooler && !choices.Pooler && !p.Join {
		return flagError("pooler", "", "the token is that of a cluster without the pooler",
			"run pgha-agent init --pooler on the first host, and use the token that it prints")
	}
	return p.adopt(choices, "the token")
}

// adopt replaces the choices of p with c, which come from source. It fails if a flag contradicts them.
func (p *plan) adopt(c Choices, source string) error {
	err := cmp.Or(
		conflict("hosts", strings.Join(p.Hosts, ","), strings.Join(c.Hosts, ","), source,
			"to add a member, run pgha-agent init --join on the new host"),
		conflict("cluster", p.Cluster, c.Cluster, source, ""),
		conflict("port", p.Port, c.Port, source, ""),
		conflict("pg-version", p.PGVersion, c.PGVersion, source, "to change the version, run pghactl upgrade"),
		conflict("synchronous-mode", p.SynchronousMode, c.SynchronousMode, source,
			"to change the mode, run pghactl edit-config --set synchronous_mode=MODE"),
		conflict("backup", p.Backup, c.Backup, source,
			"to change the backups, run pghactl edit-config --set pgha.backup.to=URL"),
	)
	c.Pooler = c.Pooler || p.Pooler
	p.Choices = c
	return err
}

// conflict returns an error if a flag is set and differs from the value in source.
func conflict[T comparable](flag string, given, actual T, source, hint string) error {
	var unset T
	if given == unset || given == actual {
		return nil
	}
	return flagError(flag, fmt.Sprint(given), fmt.Sprintf("%s has %q", source, fmt.Sprint(actual)),
		strings.TrimSpace("omit --"+flag+"\n"+hint))
}

// runsEtcd reports whether this host is an etcd member.
func (p *plan) runsEtcd() bool { return p.voter }

func (p *plan) validate() error {
	const notAName = "must start with a letter or digit and contain only letters, digits, '_', '.' and '-'"
	switch {
	case !isName(p.Cluster):
		return flagError("cluster", p.Cluster, notAName, "use a name such as --cluster orders")
	case !isName(p.Name):
		return flagError("name", p.Name, notAName, "use a name such as --name db1")
	case cluster.IsWitness(p.Name) && p.Address != p.WitnessHost && !(p.Join && p.Witness):
		return flagError("name", p.Name, "such names are reserved for witnesses", "choose another one with --name")
	case p.Name == "localhost":
		return flagError("name", p.Name, "member names must be unique", "set the host name, or use --name db1")
	case p.Site != "" && !isName(p.Site):
		return flagError("site", p.Site, notAName, "use a name such as --site east")
	case p.Port < 1024 || p.Port > 65535 || slices.Contains(reservedPorts(), p.Port):
		return flagError("port", strconv.Itoa(p.Port), "not a usable port for PostgreSQL",
			fmt.Sprint("use a port from 1024 to 65535 other than ", reservedPorts()))
	case !slices.Contains([]string{"", "off", "on", "quorum"}, p.SynchronousMode):
		return flagError("synchronous-mode", p.SynchronousMode, "unknown mode", "use off, on or quorum")
	case p.DataDir != "" && !filepath.IsAbs(p.DataDir):
		return flagError("data-dir", p.DataDir, "not an absolute path", "use a path such as /srv/postgresql/main")
	case p.BinDir != "" && !filepath.IsAbs(p.BinDir):
		return flagError("bin-dir", p.BinDir, "not an absolute path", "use a path such as /usr/lib/postgresql/17/bin")
	}
	return nil
}

const tokenHint = "to print the token, run pgha-agent init on a host that is already set up"

func tokenFlag(text string) (token, Choices, error) {
	t, c, err := parseToken(text)
	if err != nil {
		return t, c, flagError("token", "", err.Error(), tokenHint)
	}
	return t, c, nil
}

func validateHosts(hosts []string) error {
	if len(hosts) == 0 {
		return flagError("hosts", "", "required", hostsHint)
	}
	for i, host := range hosts {
		ip, err := netip.ParseAddr(host)
		numeric := strings.Trim(host, "0123456789.") == ""
		switch {
		case err != nil && (numeric || !isName(host)), ip.Zone() != "":
			return flagError("hosts", host, "not an IP address or a host name (without a port)", hostsHint)
		case ip.IsUnspecified(), len(hosts) > 1 && (ip.IsLoopback() || host == "localhost"):
			return flagError("hosts", host, "the other members cannot connect to this address", hostsHint)
		case slices.Contains(hosts[:i], host):
			return flagError("hosts", host, "listed twice", hostsHint)
		}
	}
	return nil
}

// locate validates o.Hosts. It returns the entry that refers to this host and the IP address for etcd to bind to.
func locate(ctx context.Context, o Options, m machine) (address, listen string, _ error) {
	if err := validateHosts(o.Hosts); err != nil {
		return "", "", err
	}
	list := strings.Join(o.Hosts, ",")
	if o.Address != "" && !slices.Contains(o.Hosts, o.Address) && !o.Join {
		return "", "", flagError("address", o.Address, "not one of --hosts "+list,
			"use this host's entry in --hosts\n"+joinHint)
	}
	local := map[string]string{}
	for _, host := range o.Hosts {
		ips, err := m.lookup(ctx, host)
		if err != nil && !o.Join { // the name of a lost host may be gone
			return "", "", flagError("hosts", host, "could not resolve the name: "+err.Error(),
				"add the name to DNS or /etc/hosts, or use IP addresses")
		}
		for _, ip := range ips {
			switch ip = ip.Unmap(); {
			case ip.String() == host && slices.Contains(m.addresses, ip):
				local[host] = host
			case ip.IsLoopback() || slices.Contains(m.addresses, ip):
				// A name can resolve differently on other hosts: Debian maps a host's name to 127.0.1.1 locally.
				local[host] = anyAddress
			}
		}
	}
	matches := slices.Sorted(maps.Keys(local))
	switch {
	case o.Join && !slices.Contains(o.Hosts, o.Address) && (o.Address != "" || len(matches) == 0):
		address, err := newMemberAddress(ctx, o)
		return address, "", err
	case o.Address != "":
		return o.Address, cmp.Or(local[o.Address], anyAddress), nil
	case len(matches) == 1:
		return matches[0], local[matches[0]], nil
	case len(matches) > 1:
		return "", "", flagError("hosts", list, "several entries refer to this host: "+strings.Join(matches, ", "),
			"list each host once")
	}
	var own []string
	for _, ip := range m.addresses {
		if ip.IsGlobalUnicast() {
			own = append(own, ip.String())
		}
	}
	return "", "", flagError("hosts", list,
		"none of these is an address of this host ("+cmp.Or(strings.Join(own, ", "), "it has none")+")",
		"add this host to the list; behind NAT, select its entry with --address\n"+joinHint)
}

// findPostgres returns the directory and major version of the PostgreSQL programs to use.
func findPostgres(ctx context.Context, o Options, m machine) (dir string, major int, _ error) {
	installed := map[int]string{}
	if o.BinDir != "" {
		major, err := proc.MajorVersionAs(ctx, m.postgres, filepath.Join(o.BinDir, "postgres"))
		if err != nil {
			return "", 0, flagError("bin-dir", o.BinDir, err.Error(),
				"use the directory that contains postgres and initdb")
		}
		installed[major] = o.BinDir
	} else {
		for _, pattern := range m.binPatterns {
			servers, _ := filepath.Glob(filepath.Join(pattern, "postgres")) // fails only for a malformed pattern
			for _, server := range servers {
				if major, err := proc.MajorVersionAs(ctx, m.postgres, server); err == nil && installed[major] == "" {
					installed[major] = filepath.Dir(server)
				}
			}
		}
	}
	majors := slices.Sorted(maps.Keys(installed))
	found := strings.ReplaceAll(strings.Trim(fmt.Sprint(majors), "[]"), " ", ", ")
	switch {
	case len(majors) == 0:
		return "", 0, flagError("bin-dir", "", "no PostgreSQL server was found in "+strings.Join(m.binPatterns, ", "),
			"install the PostgreSQL server package, or set --bin-dir")
	case o.PGVersion == 0 && len(majors) > 1:
		return "", 0, flagError("pg-version", "", "required, because several versions are installed: "+found,
			fmt.Sprintf("choose one, for example --pg-version %d", slices.Max(majors)))
	}
	major = cmp.Or(o.PGVersion, majors[0])
	switch {
	case installed[major] == "":
		return "", 0, flagError("pg-version", strconv.Itoa(major), "this version is not installed (found: "+found+")",
			"install it, or set --bin-dir; all members need the same major version")
	case major < versions.OldestPostgreSQL:
		return "", 0, flagError("pg-version", strconv.Itoa(major), "this version is not supported",
			fmt.Sprintf("install PostgreSQL %d or later", versions.OldestPostgreSQL))
	}
	return installed[major], major, nil
}

package setup

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/postgres/proc"
)

const manualPoolerHint = "to set up a pooler manually, see docs/how-to/pooling.md"

// existingPlan returns the plan for a host that init has configured before. It fails if a flag contradicts that
// configuration; only the pooler and addresses for clients can be added.
func existingPlan(o Options) (_ *plan, err error) {
	p := basePlan(o)
	if p.existing, err = readOwnFile(o.Config); err != nil {
		return nil, err
	}
	c, err := config.Parse(o.Config, p.existing, nil)
	if err != nil || c.Pgha.TLS.SecretFile != p.SecretFile {
		return nil, errors.Join(flagError("config", o.Config,
			"the file already exists, is not a valid configuration of pgha-agent init, and is never overwritten",
			"if this host has never been a member, move the file away\n"+manualPoolerHint), err)
	}
	if err := p.restoreToken(); err != nil {
		return nil, err
	}
	choices := p.storedChoices(c)
	var port string
	p.Address, port, _ = net.SplitHostPort(c.PostgreSQL.ConnectAddress) // Parse has validated the addresses
	p.Name = c.Name
	p.DataDir = c.PostgreSQL.DataDir
	p.hasPooler = c.Pgha.Poolers.OnMembers
	p.tlsHosts = c.Pgha.TLS.Hosts
	p.failoverTimeout = savedFailoverTimeout(c.Pgha.StateDir)
	choices.Cluster = c.Scope
	choices.Former = p.formerSecrets()
	choices.Pooler = p.hasPooler
	choices.Port, _ = strconv.Atoi(port)
	choices.PGVersion = installedVersion(c)
	p.voter, p.EtcdDir = c.Pgha.Etcd.Enabled, cmp.Or(c.Pgha.Etcd.DataDir, p.EtcdDir)
	var configured []string
	if configured, choices.Hosts = etcdHosts(c); slices.Equal(p.Hosts, configured) || sameElements(p.Hosts, choices.Hosts) {
		p.Hosts = nil // the flag agrees with the first hosts or with the current ones
	}
	if validateHosts(choices.Hosts) != nil || !c.StoreUsesTLS() {
		return nil, flagError("config", o.Config, "it no longer uses the embedded etcd with TLS", manualPoolerHint)
	}
	if p.Pooler && !p.hasPooler && (c.Pgha.Poolers.Enabled() || !strings.Contains(string(p.existing), pghaSection)) {
		return nil, flagError("pooler", "", o.Config+` lists other poolers, or has no line "pgha:"`,
			"remove the section pgha.poolers to replace them\n"+manualPoolerHint)
	}
	const edit = "to change the setting, edit the file"
	if err := p.adopt(choices, o.Config); err != nil {
		return p, err
	}
	return p, cmp.Or( // these are independent, and change only the plan
		p.adoptClients(o),
		p.prepareAppRole(),
		p.checkRestoreResumes(c),
		p.completeCipher(),
		conflict("name", o.Name, p.Name, o.Config, edit),
		conflict("address", o.Address, p.Address, o.Config, edit),
		conflict("site", o.Site, c.Site, o.Config, edit),
		conflict("data-dir", o.DataDir, p.DataDir, o.Config, edit),
		conflict("bin-dir", o.BinDir, c.PostgreSQL.BinDir, o.Config, edit),
	)
}

// readOwnFile refuses a file of another user, such as postgres, who could otherwise control what root sets up.
func readOwnFile(path string) ([]byte, error) {
	info, err := os.Lstat(path)
	if err != nil {
		return nil, errhint.With(fmt.Errorf("could not read the configuration: %w", err), "run this command as root")
	}
	if stat, ok := info.Sys().(*syscall.Stat_t); !ok || int(stat.Uid) != os.Geteuid() || !info.Mode().IsRegular() {
		return nil, flagError("config", path, "it already exists, and is not a regular file of the current user",
			"run this command as root, and make root:postgres the owner of the file")
	}
	return os.ReadFile(path)
}

// readPostgresFile reads a small file in a directory of the user postgres. It refuses the file of another user, which
// postgres could otherwise have root read through a link.
func readPostgresFile(path string) ([]byte, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK|syscall.O_NOCTTY, 0) // it may be a pipe or a device
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }() // it is only read
	var stat syscall.Stat_t
	owner, err := proc.Unprivileged()
	if err != nil || syscall.Fstat(int(f.Fd()), &stat) != nil || stat.Mode&syscall.S_IFMT != syscall.S_IFREG ||
		owner != nil && stat.Uid != owner.Uid {
		return nil, fmt.Errorf("%s is not a regular file of the user postgres", path)
	}
	return io.ReadAll(io.LimitReader(f, fsutil.SmallFileMax))
}

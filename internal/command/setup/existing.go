package setup

import (
	"cmp"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/config"
)

const manualPoolerHint = "to set up a pooler manually, see docs/how-to/pooling.md"

// existingPlan returns the plan for a host that init has configured before. It fails if a flag contradicts that
// configuration; only the pooler can be added.
func existingPlan(o Options) (_ *plan, err error) {
	p := basePlan(o)
	if p.existing, err = readOwnFile(o.Config); err != nil {
		return nil, err
	}
	var choices Choices
	if p.token, choices, err = recordedToken(string(p.existing)); err != nil {
		return nil, flagError("config", o.Config,
			"the file already exists, has no token of pgha-agent init, and is never overwritten",
			"if this host has never been a member, move the file away\n"+manualPoolerHint)
	}
	if o.Token != "" {
		given, c, err := tokenFlag(o.Token)
		if err != nil {
			return nil, err
		}
		if given != p.token {
			return nil, flagError("token", "", o.Config+" already exists and belongs to another cluster", tokenHint)
		}
		p.Pooler = p.Pooler || c.Pooler
	}
	c, err := config.Parse(o.Config, p.existing, nil)
	if err != nil {
		return nil, err
	}
	// The file may have been edited since the token was written.
	var port string
	p.Address, port, _ = net.SplitHostPort(c.PostgreSQL.ConnectAddress) // Parse has validated the addresses
	p.Name = c.Name
	p.DataDir = c.PostgreSQL.DataDir
	p.hasPooler = c.Pgha.Poolers.OnMembers
	p.tlsHosts = c.Pgha.TLS.Hosts
	p.failoverTimeout = savedFailoverTimeout(c.Pgha.StateDir)
	choices.Cluster = c.Scope
	choices.Pooler = p.hasPooler
	choices.Hosts = nil
	choices.Port, _ = strconv.Atoi(port)
	version, _ := fsutil.ReadSmall(filepath.Join(p.DataDir, "PG_VERSION"), 16) // it is missing before the first start
	if major, err := strconv.Atoi(strings.TrimSpace(string(version))); err == nil {
		choices.PGVersion = major
	}
	etcdMembers := c.Etcd3.Hosts
	if c.Pgha.Etcd.Enabled {
		etcdMembers = c.Pgha.Etcd.Join
	}
	for _, address := range etcdMembers {
		host, _, _ := net.SplitHostPort(address)
		choices.Hosts = append(choices.Hosts, host)
	}
	if validateHosts(choices.Hosts) != nil || !c.StoreUsesTLS() || c.Pgha.TLS.SecretFile != p.SecretFile {
		return nil, flagError("config", o.Config, "it no longer uses the embedded etcd and "+p.SecretFile,
			manualPoolerHint)
	}
	if p.Pooler && !p.hasPooler && (c.Pgha.Poolers.Enabled() || !strings.Contains(string(p.existing), pghaSection)) {
		return nil, flagError("pooler", "", o.Config+` lists other poolers, or has no line "pgha:"`,
			"remove the section pgha.poolers to replace them\n"+manualPoolerHint)
	}
	const edit = "to change the setting, edit the file"
	return p, cmp.Or(
		p.adopt(choices, o.Config),
		conflict("name", o.Name, p.Name, o.Config, edit),
		conflict("address", o.Address, p.Address, o.Config, edit),
		conflict("site", o.Site, c.Site, o.Config, edit),
		conflict("data-dir", o.DataDir, p.DataDir, o.Config, edit),
		conflict("bin-dir", o.BinDir, c.PostgreSQL.BinDir, o.Config, edit),
	)
}

// recordedToken returns the token at the top of a configuration file.
func recordedToken(text string) (token, Choices, error) {
	// Earlier versions recorded a command with a token that has no choices.
	if m := regexp.MustCompile(`\n#   echo (` + tokenPrefix + `-(\w+)-\w+) `).FindStringSubmatch(text); m != nil {
		if t := (token{m[2]}); t.String() == m[1] {
			return t, Choices{}, nil
		}
	}
	_, rest, _ := strings.Cut(text, "\n"+tokenComment)
	line, _, _ := strings.Cut(rest, "\n")
	return parseToken(line)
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

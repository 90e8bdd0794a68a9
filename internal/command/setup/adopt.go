package setup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// An adoption has two phases. The first writes pgha's files, adds its roles and starts etcd, while the server stays with
// its former manager, even across a reboot. The second, the handover, restarts the server under the agent. It begins
// only when etcd has formed, which takes all hosts.

// adoption is the record of an unfinished adoption. Once the server is stopped, it cannot be inspected again.
type adoption struct {
	DataDir, ConfigDir, Unit string
	Standby                  bool
	Prepared                 bool // the first phase is complete
}

func adoptionFile(configFile string) string {
	return filepath.Join(filepath.Dir(configFile), "adoption.json")
}

// adopts reports whether this run begins or continues an adoption.
func (o Options) adopts() bool {
	if exists(adoptionFile(o.Config)) {
		return o.Adopt || len(o.Hosts) > 0 || o.Token != "" || o.Pooler || o.changesClients()
	}
	return o.Adopt && !exists(o.Config)
}

func (a adoption) save(configFile string) error {
	text, err := json.Marshal(a)
	if err != nil {
		return err
	}
	return file{path: adoptionFile(configFile), text: string(text) + "\n", group: -1}.write()
}

// findAdoption inspects the server to adopt, and sets the options that follow from it. The server is nil if an
// interrupted handover has stopped it, or has already started the agent.
func findAdoption(ctx context.Context, o *Options) (a adoption, _ *server, err error) {
	owner, err := proc.Unprivileged()
	if err != nil || owner == nil || !hasSystemd() || o.Config != DefaultConfig {
		return a, nil, flagError("adopt", "", "needs root, the user postgres, systemd and the default --config",
			"to configure pgha manually, start with pgha-agent --generate-config")
	}
	if text, err := os.ReadFile(adoptionFile(o.Config)); err == nil && exists(o.Config) {
		if err := json.Unmarshal(text, &a); err != nil {
			return a, nil, fmt.Errorf("could not parse %s: %w", adoptionFile(o.Config), err)
		}
		o.DataDir = cmp.Or(o.DataDir, a.DataDir)
	}
	if err := checkNoPatroni(ctx); err != nil {
		return a, nil, err
	}
	if o.DataDir, err = findDataDir(ctx, *o); err != nil {
		return a, nil, err
	}
	m, running := findPostmaster(o.DataDir, owner)
	switch {
	case a.Prepared && (!running || unitIs(ctx, "pgha-agent", "enabled")):
		return a, nil, nil
	case !running:
		return a, nil, flagError("data-dir", o.DataDir, "no server of the user postgres is running in it", "start it")
	}
	s, err := inspectServer(ctx, m)
	if err != nil {
		return a, nil, err
	}
	port, _ := strconv.Atoi(s.Port)
	if err := conflict("port", o.Port, port, "the running server", ""); err != nil {
		return a, nil, err
	}
	o.DataDir, o.Port = s.DataDir, port
	o.BinDir = cmp.Or(o.BinDir, s.BinDir)
	if !s.Standby {
		o.Adopted = s.SystemID
	}
	return adoption{s.DataDir, s.ConfigDir, s.unit, s.Standby, a.Prepared}, s, nil
}

// checkRole verifies that the first host adopts a primary, and any other host one of its standbys.
func (p *plan) checkRole(s *server) error {
	const clone = "to clone the primary instead, stop and disable this server, and omit --adopt"
	isFirst := p.Address == p.Hosts[0]
	switch {
	case isFirst && s.Standby:
		return flagError("adopt", "", "this server is a standby", "begin on the primary's host, listed first in --hosts")
	case p.Adopted != s.SystemID:
		return flagError("adopt", "", "this server is not a copy of the primary that the first host has adopted", clone)
	case !isFirst && !s.Standby:
		return flagError("adopt", "", "this server is a second primary, and may have other commits than the first", clone)
	case p.existing == nil && hasFiles(p.DataDir+".pgha"):
		return errhint.With(fmt.Errorf("%s.pgha contains the state of an earlier cluster", p.DataDir), "move it away")
	case isFirst:
		p.Needs = &s.Needs
		return p.checkServer(s)
	}
	return nil
}

// checkAdopted verifies that a new host can be a member of an adopted cluster.
func (p *plan) checkAdopted(ctx context.Context) error {
	if p.Adopted == "" || p.existing != nil {
		return nil
	}
	for _, host := range append(slices.Clone(p.Hosts), p.Address) {
		if ip, err := netip.ParseAddr(host); err != nil || ip.IsLoopback() {
			return flagError("hosts", host, "an adopted cluster needs IP addresses other than loopback",
				"pg_hba recognizes the clients of a proxy by its host's address, so use that")
		}
		if source, err := newMemberAddress(ctx, Options{Choices: Choices{Hosts: []string{host}}}); err == nil &&
			source != p.Address && p.EtcdListen == p.Address {
			return flagError("hosts", p.Address, "this host connects to "+host+" from "+source,
				"pg_hba recognizes the clients of a proxy by its host's address, so use that")
		}
	}
	if p.Join {
		return checkProxyAccess(p.clusterHBA, p.Address)
	}
	if p.Needs == nil || p.first && !p.Restore {
		return nil
	}
	return p.Needs.check(ctx, p.BinDir)
}

// runAdoption is Run for a host whose server is adopted.
func runAdoption(ctx context.Context, o Options, console Console) error {
	if o.Join {
		return flagError("adopt", "", "applies only to the first hosts of a cluster, not with --join",
			"stop and disable this server, and omit --adopt to clone the primary")
	}
	a, s, err := findAdoption(ctx, &o)
	if err != nil {
		return err
	}
	o.Adopt = true
	p, err := prepare(ctx, o, console)
	if err != nil {
		return err
	}
	if p.server, p.adopting = s, true; s != nil {
		if err := p.checkRole(s); err != nil {
			return err
		}
	}
	if _, err := config.Parse(p.Config, p.configuration(), nil); err != nil {
		return fmt.Errorf("these flags and the server's settings do not result in a valid configuration:\n%w", err)
	}
	if o.DryRun {
		_, err := console.Out.Write(p.configuration())
		return err
	}
	changes, err := p.preparation(ctx, a, console)
	if err != nil {
		return err
	}
	if err := p.apply(changes, console); err != nil {
		return err
	}
	if p.Format == "text" {
		fmt.Fprint(console.Out, p.otherHostsStep(a))
	}
	if !p.NoStart {
		handover, err := p.handover(ctx, a, console)
		if err != nil {
			return err
		}
		if err := p.apply(handover, console); err != nil {
			return err
		}
		changes = append(changes, handover...)
	}
	if p.Format == "json" {
		return p.printJSON(console.Out, slices.DeleteFunc(changes, func(c change) bool { return c.text == "" }))
	}
	_, err = io.WriteString(console.Out, p.nextSteps())
	return err
}

// preparation runs the remaining checks, asks for confirmation, and returns the changes of the first phase.
func (p *plan) preparation(ctx context.Context, a adoption, console Console) ([]change, error) {
	if p.server == nil {
		return nil, nil
	}
	_, err := p.unitChanges(ctx, false) // the handover needs the units
	if err := cmp.Or(err, a.checkRelease(ctx)); err != nil {
		return nil, err
	}
	withoutUnits := *p
	withoutUnits.NoStart = true
	changes, err := withoutUnits.changes(ctx, console.Err)
	if err != nil {
		return nil, err
	}
	fmt.Fprint(console.Err, p.adoptionPlan())
	if err := p.confirm(console); err != nil {
		return nil, err
	}
	if !a.Standby && !a.Prepared {
		changes = append(changes, change{
			fmt.Sprintf("Created the roles %s, %s and %s.", adoptedReplicationRole, adoptedRewindRole, clientsRole),
			func() error { return p.createRoles(ctx) },
		})
	}
	// The first record makes a repeated command continue, although the configuration exists.
	done := a
	done.Prepared = true
	return slices.Concat([]change{{apply: func() error { return a.save(p.Config) }}}, changes,
		[]change{{apply: func() error { return done.save(p.Config) }}}), nil
}

// adoptionPlan describes what the adoption changes for the server and its clients.
func (p *plan) adoptionPlan() string {
	s := p.server
	var b strings.Builder
	fmt.Fprintf(&b, "Plan for PostgreSQL %d on port %d, in %s:\n", p.PGVersion, p.Port, p.DataDir)
	item := func(applies bool, format string, args ...any) {
		if applies {
			b.WriteString(wrapItem(fmt.Sprintf(format, args...)))
		}
	}
	item(true, "The data stays in place. The server is restarted once, when all hosts are set up.")
	item(s.unit != "", "%s no longer runs it. Its log goes to the journal of pgha-agent.", s.unit)
	item(isDebianConfig(s.ConfigDir), "Debian's tools no longer list it, and apt purge does not delete it.")
	item(s.patroni != nil, "Callbacks and tags in Patroni's file do not carry over.")
	if s.Standby {
		item(true, "It follows the cluster's primary, with the cluster's settings and pg_hba.")
		return b.String() + "\n"
	}
	item(true, "Its settings, pg_hba and pg_ident become the cluster's settings. wal_log_hints is on.")
	item(true, "The roles %s and %s are created, or get new passwords. Your roles do not change.",
		adoptedReplicationRole, adoptedRewindRole)
	item(true, "Connections from %s, and so through proxies and poolers, are open only to members of the role %s, "+
		"with TLS and a password.", strings.Join(p.Hosts, ", "), clientsRole)
	item(!s.listensEverywhere(), "It listens on all addresses instead of %s.", s.ListenAddresses)
	item(true, "It uses the cluster's certificate instead of %s.", cmp.Or(s.Settings["ssl_cert_file"], "none"))
	item(p.SynchronousMode != "off", "Commits wait for a standby, from when the first one streams.")
	item(s.SyncNames != "", "pgha replaces synchronous_standby_names (%s).", s.SyncNames)
	item(len(s.Standbys) > 0, "Standbys (%s) that do not become members do not follow a failover.",
		strings.Join(s.Standbys, ", "))
	item(len(s.Slots) > 0, "Its slots (%s) are kept. After a failover, only those of members and those in the "+
		"setting slots exist.", strings.Join(s.Slots, ", "))
	item(s.archiver() != "", "Its %s must also work on the other hosts.", s.archiver())
	item(len(s.Needs.Libraries) > 0, "The other hosts need the libraries %s.", strings.Join(s.Needs.Libraries, ", "))
	item(len(s.Needs.Tablespaces) > 0, "The other hosts need the directories %s.",
		strings.Join(s.Needs.Tablespaces, ", "))
	_, dropped := s.patroniSettings()
	item(len(dropped) > 0, "pgha's defaults replace Patroni's %s.", strings.Join(dropped, ", "))
	return b.String() + "\n"
}

// wrapItem formats text as a list item of at most 100 columns.
func wrapItem(text string) string {
	lines := []string{"  -"}
	for word := range strings.FieldsSeq(text) {
		if len(lines[len(lines)-1])+1+len(word) > 100 {
			lines = append(lines, "   ")
		}
		lines[len(lines)-1] += " " + word
	}
	return strings.Join(lines, "\n") + "\n"
}

// createRoles creates the roles that the bootstrap of a new cluster would. It may be repeated.
func (p *plan) createRoles(ctx context.Context) error {
	replication, err := postgres.PasswordClause(p.token.password("replication"))
	rewind, err2 := postgres.PasswordClause(p.token.password("rewind"))
	if err := errors.Join(err, err2); err != nil {
		return err
	}
	_, err = p.server.psql(ctx, "postgres", fmt.Sprintf(`
SELECT 'CREATE ROLE ' || r FROM unnest('{%[1]s,%[2]s,%[3]s}'::text[]) r WHERE to_regrole(r) IS NULL \gexec
ALTER ROLE %[1]s LOGIN REPLICATION %[4]s;
ALTER ROLE %[2]s LOGIN %[5]s;
GRANT CONNECT ON DATABASE postgres TO %[2]s;
GRANT pg_read_all_stats TO %[2]s; -- a clone first queries the size of the tablespaces
GRANT EXECUTE ON FUNCTION %[6]s TO %[2]s;`, adoptedReplicationRole, adoptedRewindRole, clientsRole,
		replication, rewind, strings.Join(postgres.RewindFunctions(), ", ")))
	if err != nil {
		return fmt.Errorf("could not create pgha's roles: %w", err)
	}
	return nil
}

// otherHostsStep returns the commands that the other hosts must run before the handover.
func (p *plan) otherHostsStep(a adoption) string {
	if a.Standby || p.server == nil || len(p.Hosts) == 1 {
		return ""
	}
	command := "echo " + p.token.encode(p.Choices) + " | pgha-agent init --token -"
	text := "\nRun this on each of the other hosts.\nKeep the token secret: it gives full control of the cluster.\n\n" +
		"    " + command + "\n\n"
	if slices.ContainsFunc(p.server.Standbys, func(host string) bool { return slices.Contains(p.Hosts, host) }) {
		text += "On a host that has a standby of this server, add --adopt --force. It then keeps its data.\n\n"
	}
	return text
}

const unfinishedAdoption = "PostgreSQL is not managed by pgha yet. To continue, run: pgha-agent init --adopt\n"

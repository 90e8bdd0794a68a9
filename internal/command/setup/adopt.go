package setup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/netip"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/command/consensus"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// An adoption has two phases. The first writes pgha's files, adds its roles and starts etcd, while the server stays with
// its former manager, even across a reboot. The second, the handover, restarts the server under the agent. It begins
// only when etcd has formed, which takes all hosts.

const (
	pollInterval = 200 * time.Millisecond
	// startTimeout limits the wait for the first start under the agent, which continues regardless.
	startTimeout = 5 * time.Minute
)

// adoption is the record of an unfinished adoption. Once the server is stopped, it cannot be inspected again.
type adoption struct {
	DataDir   string `json:"data_dir"`
	ConfigDir string `json:"config_dir"`
	Unit      string `json:"unit,omitempty"`
	Standby   bool   `json:"standby"`
	Prepared  bool   `json:"prepared"` // the first phase is complete

	// server is nil if an interrupted handover has stopped it, or has already started the agent.
	server *server
}

// findAdoption inspects the server to adopt, and sets the options that follow from it. old is nil on a new host.
func findAdoption(ctx context.Context, o *Options, old *host) (*adoption, error) {
	owner, err := proc.Unprivileged()
	if err != nil || owner == nil || !hasSystemd() || o.Config != DefaultConfig {
		return nil, flagError("adopt", "", "needs root, the user postgres, systemd and the default --config",
			"to configure pgha manually, start with pgha-agent --generate-config")
	}
	var a adoption
	if old != nil {
		a = *old.Adoption
		o.DataDir = cmp.Or(o.DataDir, a.DataDir)
	}
	if err := checkNoPatroni(ctx); err != nil {
		return nil, err
	}
	if o.DataDir, err = findDataDir(ctx, *o); err != nil {
		return nil, err
	}
	m, running := findPostmaster(o.DataDir, owner)
	switch {
	case a.Prepared && (!running || unitIs(ctx, "pgha-agent", "enabled")):
		return &a, nil
	case !running:
		return nil, flagError("data-dir", o.DataDir, "no server of the user postgres is running in it", "start it")
	}
	s, err := inspectServer(ctx, m)
	if err != nil {
		return nil, err
	}
	port, _ := strconv.Atoi(s.Port)
	if err := conflict("port", o.Port, port, "the running server", ""); err != nil {
		return nil, err
	}
	o.DataDir, o.Port = s.DataDir, port
	o.BinDir = cmp.Or(o.BinDir, s.BinDir)
	if !s.Standby {
		o.Adopted = s.SystemID
	}
	return &adoption{
		DataDir: s.DataDir, ConfigDir: s.ConfigDir, Unit: s.unit, Standby: s.Standby, Prepared: a.Prepared, server: s,
	}, nil
}

// takeServer makes the plan that of an adoption. The first host must adopt a primary, and any other one of its standbys.
func (p *plan) takeServer(a *adoption) error {
	const clone = "to clone the primary instead, stop and disable this server, and omit --adopt"
	p.Adoption, p.adopting = a, true
	switch s, isFirst := a.server, p.Address == p.Hosts[0]; {
	case s == nil:
		return nil
	case p.isWitness():
		return flagError("adopt", "", "this host is the witness", "omit --adopt")
	case isFirst && s.Standby:
		return flagError("adopt", "", "this server is a standby", "begin on the primary's host, listed first in --hosts")
	case p.Adopted != s.SystemID:
		return flagError("adopt", "", "this server is not a copy of the primary that the first host has adopted", clone)
	case !isFirst && !s.Standby:
		return flagError("adopt", "", "this server is a second primary, and may have other commits than the first", clone)
	case p.old == nil && hasFiles(p.DataDir+".pgha"):
		return errhint.With(fmt.Errorf("%s.pgha contains the state of an earlier cluster", p.DataDir), "move it away")
	case isFirst:
		p.Needs = &s.Needs
		if err := p.checkServer(s); err != nil {
			return err
		}
	}
	return p.setAdoptedSettings(a.server)
}

// setAdoptedSettings sets the settings of a host of an adopted cluster. s is nil on a host that has no server.
func (p *plan) setAdoptedSettings(s *server) (err error) {
	settings := p.newSettings()
	section, _ := settings["postgresql"].(map[string]any)
	delete(section, "parameters")
	if s != nil {
		section["parameters"], p.Parameters = s.parameters(len(p.Hosts))
	}
	if s != nil && !s.Standby {
		section["pg_hba"] = s.hba(p.Hosts)
		section["pg_ident"] = append([]string{"# The maps of the adopted server"}, s.Ident...)
		kept, _ := s.patroniSettings()
		maps.Copy(settings, kept)
	}
	p.Settings, err = json.Marshal(settings)
	return err
}

// checkAdopted verifies that a new or moved host can be a member of an adopted cluster.
func (p *plan) checkAdopted(ctx context.Context) error {
	if p.Adopted == "" || p.old != nil && !p.moves() {
		return nil
	}
	for _, host := range append(slices.Clone(p.Hosts), p.Address) {
		if ip, err := netip.ParseAddr(host); err != nil || ip.IsLoopback() {
			return flagError("hosts", host, "an adopted cluster needs IP addresses other than loopback",
				"pg_hba recognizes the clients of a proxy by its host's address, so use that")
		}
		if source, err := sourceAddress(ctx, host); err == nil &&
			source != p.Address && p.EtcdListen == p.Address {
			return flagError("hosts", p.Address, "this host connects to "+host+" from "+source,
				"pg_hba recognizes the clients of a proxy by its host's address, so use that")
		}
	}
	if p.flags.Join || p.moves() {
		return checkProxyAccess(p.settings.PostgreSQL.PgHBA, p.Address)
	}
	if p.Needs == nil || p.first && !p.Restored {
		return nil
	}
	return p.Needs.check(ctx, p.BinDir)
}

// adopt is configure for a host whose server is adopted.
func (p *plan) adopt(ctx context.Context, console Console) ([]change, error) {
	changes, err := p.preparation(ctx, console)
	if err != nil {
		return nil, err
	}
	if err := p.commit(changes, console); err != nil {
		return nil, err
	}
	if p.flags.Format == "text" {
		fmt.Fprint(console.Out, p.otherHostsStep())
	}
	if p.flags.NoStart {
		return changes, nil
	}
	handover, err := p.handover(ctx, console)
	if err != nil {
		return nil, err
	}
	return append(changes, handover...), p.apply(handover, console)
}

// preparation runs the remaining checks, asks for confirmation, and returns the changes of the first phase.
func (p *plan) preparation(ctx context.Context, console Console) ([]change, error) {
	a := p.Adoption
	if a.server == nil {
		return nil, nil
	}
	if isDebianConfig(a.ConfigDir) && !postgresCanWrite(ctx, a.ConfigDir) { // release moves a file from there
		return nil, errhint.With(errors.New("the user postgres cannot write to "+a.ConfigDir),
			"run: chown postgres: %s", a.ConfigDir)
	}
	changes, err := p.changes(ctx, console)
	if err != nil {
		return nil, err
	}
	fmt.Fprint(console.Err, p.adoptionPlan())
	if err := p.flags.confirm(console); err != nil {
		return nil, err
	}
	if !a.Standby && !a.Prepared {
		changes = append(changes, change{
			fmt.Sprintf("Created the roles %s, %s and %s.", adoptedReplicationRole, adoptedRewindRole, clientsRole),
			func() error { return p.createRoles(ctx) },
		})
	}
	return append(changes, change{apply: func() error {
		a.Prepared = true
		return p.save()
	}}), nil
}

// adoptionPlan describes what the adoption changes for the server and its clients.
func (p *plan) adoptionPlan() string {
	s := p.Adoption.server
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
	item(p.SynchronousMode != "off" && p.servers() > 1, "Commits wait for a standby, from when the first one streams.")
	item(s.SyncNames != "", "pgha replaces synchronous_standby_names (%s).", s.SyncNames)
	item(len(s.Standbys) > 0, "Standbys (%s) that do not become members do not follow a failover.",
		strings.Join(s.Standbys, ", "))
	item(len(s.Slots) > 0, "Its slots (%s) are kept. After a failover, a physical one exists only if it is a "+
		"member's or is in the setting slots.", strings.Join(s.Slots, ", "))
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
	replication, err := postgres.PasswordClause(p.password("replication"))
	rewind, err2 := postgres.PasswordClause(p.password("rewind"))
	if err := errors.Join(err, err2); err != nil {
		return err
	}
	_, err = p.Adoption.server.psql(ctx, "postgres", fmt.Sprintf(`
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
func (p *plan) otherHostsStep() string {
	s := p.Adoption.server
	if s == nil || s.Standby || len(p.Hosts) == 1 {
		return ""
	}
	text := tokenSteps("Run this on each of the other hosts.", "", p.token()) + "\n"
	if slices.ContainsFunc(s.Standbys, func(host string) bool { return slices.Contains(p.Hosts, host) }) {
		text += "On a host that has a standby of this server, add --adopt --force. It then keeps its data.\n\n"
	}
	return text
}

// handover returns the changes of the second phase of an adoption. Each may be repeated.
func (p *plan) handover(ctx context.Context, console Console) ([]change, error) {
	a := p.Adoption
	starts, err := p.startChanges(ctx)
	if err != nil {
		return nil, err
	}
	var changes []change
	// From the stop to the start, the database is down, so neither Ctrl-C nor a lost terminal may end the command.
	steady, signals := context.WithoutCancel(ctx), make(chan os.Signal, 1)
	if !unitIs(ctx, "pgha-agent", "enabled") {
		if p.Voter {
			changes = append(changes, systemctl(ctx, "", "enable", "--now", "pgha-etcd"))
		}
		changes = append(changes, change{"All hosts are set up.", func() error { return p.awaitStore(ctx, console.Err) }},
			change{"Stopped PostgreSQL, and moved its configuration files to " + a.backupDir() + ".", func() error {
				signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGPIPE)
				signal.Stop(console.interrupts)
				return a.release(steady)
			}},
			change{apply: func() error {
				defer signal.Stop(signals)
				defer console.acceptInterrupts()
				return systemctl(steady, "", "enable", "--now", "pgha-agent").apply()
			}})
	}
	return append(append(changes, starts...), change{"PostgreSQL is running under pgha.", func() error {
		if err := a.awaitServer(ctx); err != nil {
			return err
		}
		p.Adoption = nil
		return p.commit([]change{{apply: p.save}}, console)
	}}), nil
}

// awaitStore waits until the agent could start the server without delay: a primary needs etcd, and a standby, which its
// former primary's commits may wait for, needs the cluster's leader.
func (p *plan) awaitStore(ctx context.Context, progress io.Writer) error {
	c, err := config.Load(p.configFile, nil)
	if err != nil {
		return err
	}
	identity, err := c.Identity()
	if err != nil {
		return err
	}
	settings, err := c.InitialDynamic()
	if err != nil {
		return err
	}
	store, err := consensus.Open(c.Store(), c.Namespace, c.Scope, consensus.Options{Identity: identity})
	if err != nil {
		return err
	}
	defer func() { _ = store.Close() }()
	var waiver election.Waiver
	if p.strict() {
		waiver = election.WaiverBootstrap
	}
	fmt.Fprintln(progress, "Waiting for the other hosts. PostgreSQL keeps running. To continue later, press Ctrl-C.")
	return poll(ctx, func() bool {
		ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
		defer cancel()
		if p.Adoption.Standby {
			snapshot, err := store.Load(ctx)
			return err == nil && dcs.Decode(snapshot).Leader.Present
		}
		_, err := store.Apply(ctx, dcs.PrepareAdoption(p.Name, settings, waiver))
		return err == nil
	})
}

// poll waits until done returns true or ctx ends.
func poll(ctx context.Context, done func() bool) error {
	for !done() {
		if err := wait.For(ctx, pollInterval); err != nil {
			return err
		}
	}
	return nil
}

func (a adoption) backupDir() string { return filepath.Join(a.DataDir+".pgha", "before-adoption") }

// isDebianConfig reports whether dir is the configuration directory of a cluster of postgresql-common.
func isDebianConfig(dir string) bool {
	ok, _ := filepath.Match("/etc/postgresql/*/*", dir) // fails only for a malformed pattern
	return ok
}

// retireScript moves the configuration files from the data directory $1, and the further ones $3, to $2. They would
// override the cluster's settings, or refer to files that a clone lacks.
const retireScript = `set -e; umask 077; cd "$1"; mkdir -p "$2"
if [ ! -e "$2/complete" ]; then
	for f in postgresql.conf postgresql.base.conf postgresql.auto.conf pg_hba.conf pg_ident.conf ` +
	patroniDynamicFile + ` "$3"; do
		[ ! -e "$f" ] || mv --backup=numbered "$f" "$2"
	done
	sync . "$2"; touch "$2/complete"
fi
touch postgresql.conf postgresql.auto.conf pg_hba.conf pg_ident.conf; sync . "$2" ${3:+"${3%/*}"}`

// release stops the server and takes it from its former manager.
//
// Debian's tools recognize a cluster by its postgresql.conf, and purging the server package deletes the data of each.
// The other files in that directory must stay: without pg_hba.conf, a new installation would register the data again.
func (a adoption) release(ctx context.Context) error {
	owner, err := proc.Unprivileged()
	if err != nil {
		return err
	}
	m, running := findPostmaster(a.DataDir, owner)
	if running {
		_, _ = m.psql(ctx, "postgres", "CHECKPOINT") // it only shortens the shutdown
	}
	switch {
	case a.Unit != "":
		_, err = run(ctx, "systemctl", "stop", "--no-block", "--", a.Unit)
	case running:
		_, err = runAsPostgres(ctx, filepath.Join(m.binDir, "pg_ctl"), "stop", "--no-wait", "--mode=fast", "--pgdata", a.DataDir)
	}
	if err != nil {
		return fmt.Errorf("could not stop PostgreSQL: %w", err)
	}
	if err := poll(ctx, func() bool { _, running := findPostmaster(a.DataDir, owner); return !running }); err != nil {
		return err
	}
	if a.Unit != "" {
		if _, err := run(ctx, "systemctl", "disable", "--now", "--no-reload", "--", a.Unit); err != nil {
			return fmt.Errorf("could not disable %s: %w", a.Unit, err)
		}
	}
	debianFile := ""
	if isDebianConfig(a.ConfigDir) {
		debianFile = filepath.Join(a.ConfigDir, "postgresql.conf")
	}
	if _, err := runAsPostgres(ctx, "sh", "-c", retireScript, "sh", a.DataDir, a.backupDir(), debianFile); err != nil {
		return fmt.Errorf("PostgreSQL is stopped: could not move its configuration files: %w", err)
	}
	return nil
}

// awaitServer waits until the server accepts connections in its role.
func (a adoption) awaitServer(ctx context.Context) error {
	owner, err := proc.Unprivileged()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	err = poll(ctx, func() bool {
		m, running := findPostmaster(a.DataDir, owner)
		var standby bool
		return running && m.queryJSON(ctx, "postgres", "SELECT to_json(pg_is_in_recovery())", &standby) == nil &&
			(a.Standby || !standby)
	})
	if err != nil {
		return errhint.With(fmt.Errorf("the agent has not started PostgreSQL yet: %w", err),
			"see pghactl why and journalctl -u pgha-agent")
	}
	return nil
}

package pooler

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"syscall"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
)

// target is one PgBouncer, as an agent sees it.
type target struct {
	console
	// err is why the pooler cannot be paused, and hint is the remedy.
	err  error
	hint string
	// code classifies err, unless that is a mistake in the setup.
	code problem.Code
	// member is the name of the registered member whose host runs the pooler, if any.
	member string
	// optional is set if its host has no registered member, and so may be down.
	optional bool

	settings         row
	databases, pools []row // those of this cluster
	// whole is set if the pooler can be paused as a whole. Otherwise pausable lists the databases to pause.
	whole    bool
	pausable []string
	sessions []string   // the databases in session mode that have server connections
	routes   []endpoint // nil if a Supervisor probes the route
	memberCA string     // verifies the servers of routes, unless it is empty

	// foreignPause is set by Status if someone else has paused the whole pooler.
	foreignPause bool

	// claimed is set while the pooler has the marker of a pause, and sent once PAUSE may have reached it.
	claimed, sent bool
	stopRenewal   func()
	timeouts      []string // see marker.Timeouts
}

func (t *target) supervised() bool { return slices.Contains(entries(t.settings), supervisedEntry) }

// pausedAsWhole reports whether the whole pooler is known to be paused.
func (t *target) pausedAsWhole(ctx context.Context) bool {
	paused, _ := t.paused(context.WithoutCancel(ctx), nil) // a caller that is being canceled still must not resume it
	return paused
}

// failure returns the error of t with its address and the remedy, or nil.
func (t *target) failure() error {
	switch {
	case t.err == nil:
		return nil
	case t.hint == "":
		return fmt.Errorf("pooler %s: %w", t.Address, t.err)
	}
	return fmt.Errorf("pooler %s: %w; %s", t.Address, t.err, t.hint)
}

// each calls fn concurrently for all targets that have not failed, and records its errors.
func each(targets []*target, fn func(*target) error) {
	var wg sync.WaitGroup
	for _, t := range targets {
		if t.err == nil {
			wg.Go(func() { t.err = fn(t) })
		}
	}
	wg.Wait()
}

func closeAll(targets []*target) {
	for _, t := range targets {
		t.close()
	}
}

// find returns all poolers, without connecting. An address that cannot be resolved is returned as a target that has
// failed.
func (m *Manager) find(ctx context.Context, s config.Poolers) []*target {
	password, err := s.ReadPassword()
	var targets []*target
	ofMembers, member := m.memberPoolers(s), ""
	add := func(address string, failure error, hint string) {
		if !slices.ContainsFunc(targets, func(t *target) bool { return t.Address == address }) {
			login := endpoint{
				Address:  address,
				User:     s.UserName(),
				Password: password,
				SSLMode:  s.SSLMode,
				CAFile:   s.CAFile,
			}
			targets = append(targets, &target{
				console: console{endpoint: login}, err: failure, hint: hint, memberCA: m.opts.MemberCAFile,
				member: member, optional: len(ofMembers) > 0 && member == "",
			})
		}
	}
	for _, name := range slices.Concat(slices.Sorted(maps.Keys(ofMembers)), s.Addresses, m.knownPoolers(s)) {
		member = ofMembers[name]
		if err != nil {
			add(name, err, "")
			continue
		}
		addresses, err := m.resolve(ctx, name)
		if err != nil {
			add(name, fmt.Errorf("could not find its addresses: %w", err), "check pgha.poolers.addresses")
		}
		for _, address := range addresses {
			add(address, nil, "")
		}
	}
	return targets
}

// memberPoolers returns the names of the registered members by the address of their pooler.
func (m *Manager) memberPoolers(s config.Poolers) map[string]string {
	if !s.OnMembers || m.opts.MemberHosts == nil {
		return nil
	}
	_, port, _ := net.SplitHostPort(s.Addresses[0])
	members := map[string]string{}
	for host, name := range m.opts.MemberHosts() {
		members[net.JoinHostPort(host, port)] = name
	}
	return members
}

// knownPoolers returns the addresses of the poolers that may run although their member is not registered.
func (m *Manager) knownPoolers(s config.Poolers) (addresses []string) {
	if len(m.memberPoolers(s)) == 0 || m.opts.KnownHosts == nil {
		return nil
	}
	_, port, _ := net.SplitHostPort(s.Addresses[0])
	for _, address := range m.opts.KnownHosts() {
		host, _, _ := net.SplitHostPort(address)
		addresses = append(addresses, net.JoinHostPort(host, port))
	}
	return addresses
}

// open finds and inspects all poolers. The caller must close them.
func (m *Manager) open(ctx context.Context, s config.Poolers) []*target {
	targets := m.find(ctx, s)
	each(targets, func(t *target) error { return t.inspect(ctx, s) })
	for _, t := range targets {
		if len(t.settings) > 0 && t.settings[authDatabaseSetting] != authDatabase {
			m.everywhere.Store(true)
		}
	}
	if m.opts.Discover != nil { // its list includes pods that are starting or have just ended
		targets = slices.DeleteFunc(targets, func(t *target) bool { return errors.Is(t.err, syscall.ECONNREFUSED) })
	}
	// A lost host must not block the switchovers of the remaining members.
	return slices.DeleteFunc(targets, func(t *target) bool { return t.optional && t.err != nil && t.limited == nil })
}

func (m *Manager) resolve(ctx context.Context, address string) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	if m.opts.Discover != nil {
		return m.opts.Discover(ctx)
	}
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	ips, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	if err != nil {
		return nil, err
	}
	// A name with addresses of both families usually lists each pooler twice.
	hasV4 := slices.ContainsFunc(ips, func(ip netip.Addr) bool { return ip.Unmap().Is4() })
	var list []string
	for _, ip := range ips {
		if ip.Unmap().Is4() == hasV4 {
			list = append(list, net.JoinHostPort(ip.Unmap().String(), port))
		}
	}
	slices.Sort(list)
	return list, nil
}

// classify returns the code and the remedy for an error of the console.
func (t *target) classify(err error) (code problem.Code, hint string) {
	connected := t.limited != nil
	_, unknownCA := errors.AsType[x509.UnknownAuthorityError](err)
	_, invalid := errors.AsType[x509.CertificateInvalidError](err)
	switch {
	case rejected(err, ""):
		return problem.LoginFailed, "check pgha.poolers.user and password, and PgBouncer's auth_file and admin_users"
	case unknownCA, invalid:
		return problem.LoginFailed,
			"give it a certificate from pgha-agent tls issue, or set pgha.poolers.ca_file or sslmode"
	case connected && t.SSLMode == "verify-ca": // pgx has no error type for a server without TLS
		return problem.OfConnection(err, connected),
			"check PgBouncer's log, and that it offers TLS, which pgha.poolers.sslmode requires"
	}
	return problem.OfConnection(err, connected), "check pgha.poolers, and that PgBouncer is running and reachable"
}

// inspect reads what is needed to pause the pooler. It changes nothing.
func (t *target) inspect(ctx context.Context, s config.Poolers) (err error) {
	if t.settings, err = t.console.settings(ctx); err != nil {
		t.code, t.hint = t.classify(err)
		return err
	}
	admins := strings.FieldsFunc(t.settings["admin_users"], func(r rune) bool { return r == ',' || r == ' ' })
	if !slices.Contains(admins, t.User) {
		t.hint = "add it to admin_users"
		return fmt.Errorf("user %s may not pause the pools", t.User)
	}
	other := func(name string) bool {
		return name == consoleDatabase || len(s.Databases) > 0 && !slices.Contains(s.Databases, name)
	}
	databases, err := t.query(ctx, "SHOW DATABASES")
	if err != nil {
		return err
	}
	pools, err := t.query(ctx, "SHOW POOLS")
	if err != nil {
		return err
	}
	t.databases = slices.DeleteFunc(databases, func(r row) bool { return other(r["name"]) })
	t.pools = slices.DeleteFunc(pools, func(r row) bool { return other(r["database"]) })
	t.selectDatabases(s.Databases)
	if err := t.fitMarker(ctx, s.Databases); err != nil {
		return err
	}
	if t.supervised() {
		return nil
	}
	return t.findRoutes(s.Route)
}

// selectDatabases leaves out the databases in session mode, for which PAUSE would wait until all clients have left, and
// those that someone else has paused.
func (t *target) selectDatabases(configured []string) {
	t.whole = len(configured) == 0 && t.settings["pool_mode"] != sessionMode
	// Any client can make these lists long, by naming databases that do not exist.
	sessionPools, listed := map[string]bool{}, map[string]bool{}
	for _, pool := range t.pools {
		if pool["pool_mode"] == sessionMode {
			sessionPools[pool["database"]] = true
		}
	}
	for _, db := range t.databases {
		name := db["name"]
		listed[name] = true
		session := cmp.Or(db["pool_mode"], t.settings["pool_mode"]) == sessionMode || sessionPools[name]
		t.whole = t.whole && !session
		switch {
		case session && db.number("current_connections") > 0:
			t.sessions = append(t.sessions, name)
		case !session && db["paused"] != "1":
			t.pausable = append(t.pausable, name)
		}
	}
	// A database from the wildcard entry is listed only while it is in use.
	for _, name := range configured {
		if t.settings["pool_mode"] != sessionMode && !listed[name] {
			t.pausable = append(t.pausable, name)
		}
	}
	if t.whole {
		t.pausable = nil
	}
}

const sessionMode = "session"

// fitMarker fails if the marker has no space for the databases to pause. Unless they are configured, it first leaves
// out those that have had no transaction. PgBouncer does not show which ones a client has merely named.
func (t *target) fitMarker(ctx context.Context, configured []string) error {
	if len(configured) == 0 && !markerFits(t.settings, t.pausable) {
		stats, err := t.query(ctx, "SHOW STATS")
		if err != nil {
			return err
		}
		used := map[string]bool{}
		for _, r := range slices.Concat(stats, t.pools) {
			if r.number("total_xact_count")+r.number("sv_active") > 0 {
				used[r["database"]] = true
			}
		}
		t.pausable = slices.DeleteFunc(t.pausable, func(name string) bool { return !used[name] })
	}
	if markerFits(t.settings, t.pausable) {
		return nil
	}
	t.hint = "list fewer databases in pgha.poolers.databases, or shorten " + markerSetting
	return fmt.Errorf("the record of the pause does not fit into %s: the console accepts at most %d characters",
		markerSetting, maxValue)
}

// findRoutes determines the addresses through which the pooler reaches the primary.
func (t *target) findRoutes(configured string) error {
	add := func(address string) {
		route := endpoint{Address: address, User: t.User, Password: t.Password, CAFile: t.memberCA}
		if t.memberCA != "" {
			route.SSLMode = "verify-ca"
		}
		if !slices.Contains(t.routes, route) {
			t.routes = append(t.routes, route)
		}
	}
	if configured != "" {
		add(configured)
		return nil
	}
	poolerHost, _, _ := net.SplitHostPort(t.Address)
	for _, db := range t.databases {
		host := db["host"]
		if !t.whole && !slices.Contains(t.pausable, db["name"]) {
			continue
		}
		socketOrList := host == "" || strings.ContainsAny(host, "/@,")
		localToPooler := config.IsLoopbackHost(host) && !config.IsLoopbackHost(poolerHost)
		if socketOrList || localToPooler {
			t.hint = "set pgha.poolers.route, or run it with pgha-agent pooler"
			return fmt.Errorf("the agent cannot probe host %q of database %s", printable(host), printable(db["name"]))
		}
		add(net.JoinHostPort(host, db["port"]))
	}
	return nil
}

// checkRoutes fails if the agent could not detect the end of a change, so that the pause would last until its limit.
func (t *target) checkRoutes(ctx context.Context) error {
	err := probeRoutes(ctx, t.routes)
	if err != nil {
		t.hint = "check pg_hba for user " + t.User + ", and pgha.poolers.route and databases"
	}
	return err
}

// runningTransactions describes the sessions that hold a server connection. summary is for errors, which any client of
// the REST API can read, and so has only their process IDs.
func (t *target) runningTransactions(ctx context.Context) (summary string, sessions []string) {
	const shown = 5
	servers, serversErr := t.query(ctx, "SHOW SERVERS")
	clients, clientsErr := t.query(ctx, "SHOW CLIENTS")
	if err := cmp.Or(serversErr, clientsErr); err != nil {
		return "could not list them: " + err.Error(), nil
	}
	var pids []string
	for _, client := range clients {
		i := slices.IndexFunc(servers, func(s row) bool { return client["link"] != "" && s["ptr"] == client["link"] })
		if i < 0 || !t.whole && !slices.Contains(t.pausable, client["database"]) {
			continue
		}
		pids = append(pids, printable("pid "+servers[i]["remote_pid"]))
		sessions = append(sessions, printable(fmt.Sprintf("pid %s (user %s, database %s, application %q, client %s)",
			servers[i]["remote_pid"], client["user"], client["database"], client["application_name"], client["addr"])))
	}
	switch {
	case len(pids) == 0:
		return "none is running now, so someone may have run RESUME", nil
	case len(pids) > shown:
		pids, sessions = append(pids[:shown], fmt.Sprintf("and %d more", len(pids)-shown)), sessions[:shown]
	}
	return strings.Join(pids, ", "), sessions
}

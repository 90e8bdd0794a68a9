package config

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/config/logformat"
)

// Validate checks an agent's configuration. The error has the type Problems and lists all problems. Questionable
// settings are appended to Warnings.
func (c *Config) Validate() error {
	v := &validator{c: c}
	v.values(bind("", c))
	v.log()
	v.restAPI()
	v.ctl()
	v.store()
	v.documentStoreBootstrap()
	v.postgreSQL()
	v.bootstrap()
	v.watchdog()
	v.tags()
	v.notify()
	v.poolers()
	v.directories()
	v.pgha()
	v.embeddedEtcd()
	v.tls()
	v.ports()
	return v.result()
}

// ValidateClient checks the settings that a client needs. The consensus store may be missing, because a client can get
// it from its command line.
func (c *Config) ValidateClient() error {
	v := &validator{c: c}
	v.values(bind("pgha.tls", &c.Pgha.TLS))
	v.ctl()
	v.tls()
	if c.Etcd3.named() || !c.Store().IsEtcd() {
		v.store()
	}
	return v.result()
}

// validator checks the text settings against the schema, and the conditions that involve several settings.
type validator struct {
	c     *Config
	found Problems
}

func (v *validator) result() error {
	slices.SortStableFunc(v.found, func(a, b Problem) int {
		return cmp.Compare(sectionRank(a.Path), sectionRank(b.Path))
	})
	return v.found.err()
}

// sectionRank orders problems by the usual order of the sections.
func sectionRank(path string) int {
	order := strings.Fields("scope name namespace log restapi ctl etcd3 bootstrap postgresql watchdog tags pgha")
	section, _, _ := strings.Cut(path, ".")
	return slices.Index(order, section)
}

// origin returns where a setting was given. A list item has the origin of its list.
func (v *validator) origin(path string) string {
	list, _, _ := strings.Cut(path, "[")
	return v.c.origins[list]
}

// bad records an invalid value.
func (v *validator) bad(path, value, want string) {
	v.found = append(v.found, Problem{Path: path, Value: quoteValue(value), Want: want, Origin: v.origin(path)})
}

// missing records a missing required setting.
func (v *validator) missing(path, want string) {
	v.found = append(v.found, Problem{Path: path, Want: "missing: expected " + want})
}

// wrong records a problem without showing the value.
func (v *validator) wrong(path, want string) {
	v.found = append(v.found, Problem{Path: path, Want: want, Origin: v.origin(path)})
}

// mistake records a problem that does not prevent a start.
func (v *validator) mistake(p Problem) {
	p.Origin = cmp.Or(p.Origin, v.origin(p.Path))
	v.c.Mistakes.add(p) // it may have been validated before
}

func (v *validator) warn(path, format string, args ...any) {
	v.c.Warnings.add(Problem{Kind: Doubtful, Path: path, Want: fmt.Sprintf(format, args...)})
}

// values checks the text settings of a section against their types, after the derived defaults have been filled in.
// The decoder has checked all other types.
func (v *validator) values(section setting) {
	for _, s := range section.all() {
		switch value := s.field.Interface().(type) {
		case string:
			v.text(s, value)
		case Secret:
			v.text(s, value.Reveal())
		case []string:
			for i, item := range value {
				v.item(s, fmt.Sprintf("%s[%d]", s.path, i), item)
			}
		}
	}
}

func (v *validator) text(s setting, value string) {
	if value != "" || s.fallback != "" {
		v.item(s, s.path, value)
	} else if s.has(flagRequired) {
		v.found = append(v.found, Problem{Path: s.path, Want: "missing: " + s.want()})
	}
}

func (v *validator) item(s setting, path, value string) {
	host, _, _ := SplitHostPort(value, 0)
	switch {
	case !s.valid(value) && s.has(flagHidden):
		v.wrong(path, s.want())
	case !s.valid(value):
		v.bad(path, value, s.want())
	case s.typeName() == "address" && IsLoopbackHost(host):
		v.warn(path, "%s: a loopback address, which other hosts cannot connect to", quoteValue(value))
	}
}

// pair checks that a certificate and its key are given together.
func (v *validator) pair(section, certName, cert, keyName, key string) {
	switch {
	case cert != "" && key == "" && slices.Contains([]string{"restapi", "ctl", "etcd3"}, section):
		// In these sections the key may be in the certificate file.
	case cert != "" && key == "":
		v.missing(join(section, keyName), "the private key of "+join(section, certName))
	case cert == "" && key != "":
		v.missing(join(section, certName), "the certificate of "+join(section, keyName))
	}
}

const wantHostPort = "expected host:port, e.g. 10.0.0.1:"

func (v *validator) log() {
	l := v.c.Log
	if _, err := logformat.New(logformat.Options{JSON: l.Line().JSON, Format: l.Format}); err != nil {
		v.bad("log.format", l.Format, err.Error())
	}
	if _, err := logformat.New(logformat.Options{DateFormat: l.DateFormat}); err != nil {
		v.bad("log.dateformat", l.DateFormat, err.Error())
	}
	if len(l.StaticFields) > 0 && l.Type != "json" {
		v.warn("log.static_fields", "has no effect unless log.type is json")
	}
}

func (v *validator) restAPI() {
	r := v.c.RestAPI
	switch host, _, err := SplitHostPort(r.Listen, 0); {
	case err != nil: // the type of listen reports it
	case r.ConnectAddress == r.Listen && isAnyHost(host):
		// The default equals listen, which works for clusters on a single host.
		v.warn("restapi.connect_address",
			"%s: other members cannot connect to this address; set one that they can reach, e.g. 10.0.0.1:8008",
			quoteValue(r.Listen))
	default:
		v.item(setting{tag: `type:"address" example:"10.0.0.1:8008"`}, "restapi.connect_address", r.ConnectAddress)
	}
	v.pair("restapi", "certfile", r.CertFile, "keyfile", r.KeyFile)
	verifiesClients := r.VerifyClient == VerifyClientOptional || r.VerifyClient == VerifyClientRequired
	if verifiesClients && r.TLS() && r.CAFile == "" {
		v.missing("restapi.cafile",
			"the authority that signed the client certificates, since restapi.verify_client is "+r.VerifyClient)
	}
	if r.VerifyClient != VerifyClientNone && r.CertFile == "" && !v.c.VerifyClientRequiresLogin() {
		v.warn("restapi.verify_client", "has no effect without restapi.certfile; to protect reads, set pgha.require_login")
	}
	v.credentials("restapi.authentication", r.Authentication)
}

func (v *validator) credentials(path string, c Credentials) {
	switch {
	case c.Username == "" && c.Password.IsSet():
		v.missing(path+".username", "a user name for the password")
	case c.Username != "" && !c.Password.IsSet():
		v.missing(path+".password", "a password for the user name")
	}
}

func (v *validator) ctl() {
	c := v.c.Ctl
	v.pair("ctl", "certfile", c.CertFile, "keyfile", c.KeyFile)
	if v.origin("ctl.authentication") != "" {
		v.credentials("ctl.authentication", c.Authentication)
	}
}

func (v *validator) etcd() {
	e := v.c.Etcd3
	if !e.named() {
		v.missing("etcd3",
			"one of host, hosts, url, proxy and srv, e.g. hosts: 10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379; "+
				"for another store, set kubernetes.namespace or zookeeper.hosts")
		return
	}
	v.endpoint("etcd3.host", e.Host)
	for i, host := range e.Hosts {
		v.endpoint(fmt.Sprintf("etcd3.hosts[%d]", i), host)
	}
	v.endpoint("etcd3.url", e.URL)
	v.endpoint("etcd3.proxy", e.Proxy)
	v.pair("etcd3", "cert", e.Cert, "key", e.Key)
	if e.CACert != "" && e.Protocol == "http" && !e.anyTLS() {
		v.warn("etcd3.cacert", "the connection is not encrypted: etcd3.protocol is http")
	}
	if e.Username == "" && e.Password.IsSet() {
		v.warn("etcd3.password", "has no effect without etcd3.username")
	}
}

func (e Etcd3) anyTLS() bool {
	return slices.ContainsFunc(e.Endpoints(), func(s string) bool { return strings.HasPrefix(s, "https://") })
}

// endpoint checks the address of an etcd server: [http[s]://]host[:port][/].
func (v *validator) endpoint(path, value string) {
	if value == "" {
		return
	}
	rest := value
	if protocol, after, ok := strings.Cut(value, "://"); ok {
		if protocol != "http" && protocol != "https" {
			v.endpointProblem(path, value, "expected the scheme http:// or https://, or none")
			return
		}
		rest = after
	}
	rest, _, _ = strings.Cut(rest, "/")
	host, _, err := SplitHostPort(rest, v.c.Etcd3.Port)
	if err != nil || isAnyHost(host) {
		v.endpointProblem(path, value, wantHostPort+"2379")
	}
}

func (v *validator) endpointProblem(path, value, want string) {
	if strings.Contains(value, "@") {
		value = "…" // it may contain a password
	}
	v.bad(path, value, want)
}

func (v *validator) postgreSQL() {
	v.users(v.c.PostgreSQL.Authentication)
	v.postgresOptions(v.c.PostgreSQL.PostgresOptions)
}

func (v *validator) users(a Authentication) {
	const section = "postgresql.authentication."
	if a.Replication.Username == "" {
		v.missing(section+"replication.username", "the user that standbys connect as, e.g. replicator")
	}
	for _, user := range []struct {
		key string
		u   User
	}{{"superuser", a.Superuser}, {"replication", a.Replication}, {"rewind", a.Rewind}} {
		path := section + user.key
		if v.origin(path) == "" {
			continue
		}
		if user.u.Username == "" && user.u.Password.IsSet() && user.key == "rewind" {
			v.missing(path+".username", "a user name for the password")
		}
		if user.u.GSSEncMode == "require" {
			v.warn(path+".gssencmode",
				"the agent's own sessions do not support GSSAPI encryption, and require TLS instead")
		}
		if strings.ContainsAny(user.u.Password.Reveal(), "\x00\n") {
			v.wrong(path+".password",
				"expected a password without line breaks or NUL bytes; quote it if it ends with a newline")
		}
	}
}

func (v *validator) postgresOptions(o PostgresOptions) {
	const section = "postgresql"
	v.options(section+".basebackup", &v.c.PostgreSQL.BaseBackup, pgoptions.BaseBackup())
	v.options(section+".rewind", &v.c.PostgreSQL.Rewind, pgoptions.Rewind())
	for _, w := range lockouts(v.c, Dynamic{}, true) {
		v.c.Warnings.add(w)
	}
	for _, name := range sortedKeys(o.Parameters) {
		v.parameterName(section+".parameters."+name, name)
		if want := misplacedParameter(name); want != "" {
			v.mistake(Problem{Kind: UnknownKey, Path: section + ".parameters." + name, Want: want})
		}
	}
}

var parameterNamePattern = regexp.MustCompile(`^[a-z_][a-z0-9_$]*(\.[a-z_][a-z0-9_$]*)*$`)

func (v *validator) parameterName(path, name string) {
	if !parameterNamePattern.MatchString(name) {
		v.wrong(path, "not a valid PostgreSQL parameter name: expected letters, digits and underscores")
	}
}

// options reduces a list to the options that the program gets. Dropped options are recorded as ignored, and invalid
// ones as errors.
func (v *validator) options(path string, list *CommandOptions, program pgoptions.Program) {
	pass, dropped, refused := list.filter(path, program, 0)
	*list = pass
	for _, p := range dropped {
		v.c.Ignored = append(v.c.Ignored, p.Path+": "+p.Want)
	}
	for _, p := range refused {
		p.Origin = cmp.Or(v.origin(p.Path), v.origin(path))
		v.found = append(v.found, p)
	}
}

// initOptions records problems with initdb's options as mistakes. They do not affect an existing cluster, and prevent a
// bootstrap.
func (v *validator) initOptions(list CommandOptions) {
	const path = "bootstrap.initdb"
	_, dropped, refused := list.filter(path, pgoptions.InitDB(), 0)
	for _, p := range dropped {
		if text := p.Path + ": " + p.Want; !slices.Contains(v.c.Ignored, text) {
			v.c.Ignored = append(v.c.Ignored, text)
		}
	}
	for _, p := range refused {
		p.Origin = cmp.Or(v.origin(p.Path), v.origin(path))
		v.mistake(p)
	}
}

// walSizes records a mistake if a new cluster could not start, because a limit of the WAL is below two segments.
func (v *validator) walSizes(initdb CommandOptions) {
	i := slices.IndexFunc(initdb, func(o pgoptions.Option) bool { return o.Name == "wal-segsize" })
	if i < 0 {
		return
	}
	segment, _ := pgoptions.ParseBytes(initdb[i].Value, 1<<20) // initOptions reports an invalid size
	raw, _ := v.c.InitialDynamic()                             // and dynamic an invalid section
	dyn, _, _ := ParseDynamic(raw)
	for _, name := range []string{"min_wal_size", "max_wal_size"} {
		value := cmp.Or(v.c.PostgreSQL.Parameters[name], dyn.PostgreSQL.Parameters[name])
		if size, err := pgoptions.ParseBytes(value, 1<<20); err == nil && size < 2*segment {
			v.mistake(Problem{
				Path: "postgresql.parameters." + name, Value: quoteValue(value),
				Want: fmt.Sprintf("expected at least %dMB, twice the wal-segsize of bootstrap.initdb", 2*segment>>20),
			})
		}
	}
}

func (v *validator) bootstrap() {
	b := v.c.Bootstrap
	if b == nil {
		return
	}
	v.initOptions(b.InitDB)
	v.walSizes(b.InitDB)
	v.dataSource(b)
	if b.DataSource == nil && b.Method != "initdb" && b.Methods[b.Method].Command == "" {
		v.warn("bootstrap.method", "%s: this member can join a cluster but cannot bootstrap one, because "+
			"bootstrap.%s.command is not set", quoteValue(b.Method), b.Method)
	}
	if dyn, ok := v.dynamic("bootstrap.dcs", b.DCS); ok {
		b.StandbyCluster, b.Adopted = dyn.StandbyCluster != nil, dyn.Adopted != ""
		if b.StandbyCluster && b.DataSource != nil {
			v.bad(dataSourcePath, "", "given together with bootstrap.dcs.standby_cluster: keep one")
		}
		v.margin(b, dyn)
	}
}

// dynamic parses a section as the agents will later parse /config. It is stricter, because the author can still correct
// the file.
func (v *validator) dynamic(section string, doc map[string]any) (Dynamic, bool) {
	raw, err := encodeJSON(doc)
	if err != nil || doc == nil {
		return Dynamic{}, false // values that come from YAML always have a JSON form
	}
	if err := CheckLimits(raw); err != nil {
		v.wrong(section, err.Error())
		return Dynamic{}, false
	}
	dyn, warnings, err := ParseDynamic(raw)
	if err != nil {
		var found Problems
		if !errors.As(err, &found) {
			v.wrong(section, err.Error())
		}
		for _, p := range found {
			p.Path = join(section, p.Path)
			p.Origin = v.origin(p.Path)
			v.found = append(v.found, p)
		}
		return Dynamic{}, false
	}
	for _, p := range slices.Concat(warnings, Effective(Default(), dyn).Warnings) {
		p.Path = join(section, p.Path)
		if p.Kind == Invalid || p.Kind == Harmful || p.Kind == UnknownKey {
			v.mistake(p)
		} else {
			v.c.Warnings.add(p)
		}
	}
	return dyn, true
}

// margin checks the safety margin against the ttl that the same file gives a new cluster.
func (v *validator) margin(b *Bootstrap, dyn Dynamic) {
	const path = "pgha.safety_margin"
	m := v.c.Pgha.SafetyMargin
	if m == 0 || b.DCS["ttl"] == nil {
		return
	}
	low, high := marginFloor(dyn.TTL), marginCeiling(dyn.TTL)
	if m < low || m > high {
		v.warn(path, "%s: with a ttl of %s (bootstrap.dcs.ttl) the margin is limited to between %s and %s",
			m, dyn.TTL, low, high.Round(1e7))
	}
}

func (v *validator) watchdog() {
	if m := v.c.Watchdog.SafetyMargin; m < 0 && m != -time.Second {
		v.bad("watchdog.safety_margin", m.String(), "expected a number of seconds, or -1 for half the ttl")
	}
}

func (v *validator) tags() {
	t := v.c.Tags
	for _, pair := range [][2]string{{tagNoFailover, tagFailoverPriority}, {tagNoSync, tagSyncPriority}} {
		veto, priority := pair[0], pair[1]
		value, given := t[priority]
		if !given || value == nil {
			continue
		}
		n, err := strconv.Atoi(strings.TrimSpace(textOf(value)))
		if err != nil || n < 0 {
			v.bad("tags."+priority, textOf(value), "expected a whole number, 0 or more")
			continue
		}
		if _, both := t[veto]; both && pgoptions.Truthy(t[veto]) != (n <= 0) {
			v.warn("tags."+priority, "%d contradicts tags.%s: %t, which takes precedence",
				n, veto, pgoptions.Truthy(t[veto]))
		}
	}
	for _, name := range []string{tagNoFailover, tagNoSync, tagNoLoadBalance, tagCloneFrom} {
		if text, ok := t[name].(string); ok {
			if b, err := pgoptions.ParseBool(text); err != nil || !b {
				v.warn("tags."+name, "%s: any quoted string counts as true", quoteValue(text))
			}
		}
	}
	if value := t[tagNoStream]; value != nil {
		if _, err := pgoptions.ParseBool(textOf(value)); err != nil {
			v.bad("tags."+tagNoStream, textOf(value), "expected true or false")
		}
	}
	if zone := textOf(t[tagZone]); v.c.Site != "" && zone != v.c.Site {
		v.warn("site", "%s differs from tags.zone: %s, which takes precedence", quoteValue(v.c.Site), quoteValue(zone))
	}
	if source := textOf(t[tagReplicateFrom]); source != "" && source == v.c.Name {
		v.bad("tags."+tagReplicateFrom, source, "expected the name of another member")
	}
}

// directories checks that none of pgha's files are where pg_basebackup and pg_rewind would copy them to other members,
// or where a clone would delete them.
func (v *validator) directories() {
	p, g := v.c.PostgreSQL, v.c.Pgha
	data := p.DataDir
	switch {
	case !filepath.IsAbs(data): // its type reports it
		return
	case data == "/":
		v.bad("postgresql.data_dir", data, "expected a dedicated directory")
		return
	}
	if fsutil.Inside(p.Pgpass, data) {
		v.warn("postgresql.pgpass", "%s: is inside postgresql.data_dir, so base backups copy it to other members",
			quoteValue(p.Pgpass))
	}
	v.outsideData("pgha.state_dir", g.StateDir)
	if g.Etcd.Enabled {
		v.outsideData("pgha.etcd.data_dir", g.Etcd.DataDir)
	}
}

func (v *validator) pgha() {
	g := v.c.Pgha
	const shortestTTL = 3 * time.Second
	if least := marginFloor(shortestTTL); g.SafetyMargin != 0 && g.SafetyMargin < least {
		v.bad("pgha.safety_margin", g.SafetyMargin.String(),
			fmt.Sprintf("expected at least ttl/8 + 0.3 s, which is %s for the shortest ttl; or omit the setting", least))
	}
	v.dynamic(declaredPath, g.Declared)
	v.declaration()
	if g.Kubernetes.RoleLabel != "" && !statefulSetPod.MatchString(v.c.Name) {
		v.bad("name", v.c.Name,
			"expected the name of the member's pod in a StatefulSet, such as pg-0, because pgha.kubernetes is set")
	}
}

// outsideData checks that neither of dir and the data directory contains the other.
func (v *validator) outsideData(path, dir string) {
	switch data := v.c.PostgreSQL.DataDir; {
	case fsutil.Inside(dir, data):
		v.bad(path, dir, "expected a directory outside postgresql.data_dir ("+data+")")
	case fsutil.Inside(data, dir):
		v.bad(path, dir, "expected a directory that does not contain postgresql.data_dir ("+data+")")
	}
}

func (v *validator) embeddedEtcd() {
	e := v.c.Pgha.Etcd
	const section = "pgha.etcd."
	if !e.Enabled {
		return
	}
	if e.DataDir == "" {
		v.missing(section+"data_dir", "an absolute path, e.g. /var/lib/pgha/etcd")
	}
	if timeout := e.ElectionTimeoutFor(Dynamic{}); timeout < 5*e.HeartbeatInterval || timeout > maxElectionTimeout {
		v.bad(section+"election_timeout", timeout.String(),
			fmt.Sprintf("expected from 5 times heartbeat_interval (%s) to 50s", 5*e.HeartbeatInterval))
	}
}

// listener is one address that this node listens on.
type listener struct {
	path  string
	hosts []string
	port  int
}

// ports finds two settings that would bind the same port of the same address.
func (v *validator) ports() {
	var all []listener
	add := func(path, address string) {
		if host, port, err := SplitHostPort(address, 0); err == nil {
			all = append(all, listener{path, []string{host}, port})
		}
	}
	if hosts, port := v.c.PostgreSQL.ListenAddresses(); port != 0 {
		all = append(all, listener{"postgresql.listen", hosts, port})
	}
	add("restapi.listen", v.c.RestAPI.Listen)
	if e := v.c.Pgha.Etcd; e.Enabled {
		add("pgha.etcd.listen_client", e.ListenClient)
		add("pgha.etcd.listen_peer", e.ListenPeer)
	}
	for i, a := range all {
		for _, b := range all[:i] {
			if a.port == b.port && overlap(a.hosts, b.hosts) {
				v.bad(a.path, hostPort(a.hosts[0], a.port), "expected another port: "+b.path+" uses the same")
				break
			}
		}
	}
}

func overlap(a, b []string) bool {
	for _, x := range a {
		for _, y := range b {
			eitherAny, bothLoopback := isAnyHost(x) || isAnyHost(y), IsLoopbackHost(x) && IsLoopbackHost(y)
			if x == y || eitherAny || bothLoopback {
				return true
			}
		}
	}
	return false
}

// Enabled reports whether the target has a URL.
func (t NotifyTarget) Enabled() bool { return t.URL.IsSet() || t.URLFile != "" }

// Targets returns all targets by name, whether they are enabled or not.
func (n Notify) Targets() map[string]NotifyTarget {
	return map[string]NotifyTarget{"ntfy": n.Ntfy, "webhook": n.Webhook, "alertmanager": n.Alertmanager}
}

func (v *validator) notify() {
	targets := v.c.Pgha.Notify.Targets()
	for _, name := range sortedKeys(targets) {
		t, path := targets[name], "pgha.notify."+name
		v.secretOrFile(path, "url", t.URL, t.URLFile)
		v.secretOrFile(path, "token", t.Token, t.TokenFile)
		if !t.Enabled() && t != (NotifyTarget{}) {
			v.wrong(path, "expected url or url_file")
		}
	}
}

// secretOrFile checks that a secret is not given both as key and as key_file.
func (v *validator) secretOrFile(section, key string, secret Secret, file string) {
	if secret.IsSet() && file != "" {
		v.wrong(join(section, key+"_file"), "given together with "+key+": keep one")
	}
}

package config

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/config/logformat"
)

// reservedName means "no standby" in the sync key of a strictly synchronous cluster, so no member may have this name.
const reservedName = "__patroni_strict_sync_replica_placeholder__"

// Validate checks an agent's configuration. The error has the type Problems and lists all problems. Questionable
// settings are appended to Warnings.
func (c *Config) Validate() error {
	v := &validator{c: c}
	v.identity()
	v.name()
	v.log()
	v.restAPI()
	v.ctl()
	v.store()
	v.postgreSQL()
	v.bootstrap()
	v.watchdog()
	v.tags()
	v.notify()
	v.poolers()
	v.directories()
	v.embeddedEtcd()
	v.tls()
	v.ports()
	return v.result()
}

// ValidateClient checks the settings that a client needs. The consensus store may be missing, because a client can get
// it from its command line.
func (c *Config) ValidateClient() error {
	v := &validator{c: c}
	v.ctl()
	v.tls()
	if c.Etcd3.named() || !c.Store().IsEtcd() {
		v.store()
	}
	return v.result()
}

// validator collects problems.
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
	order := []string{
		"scope",
		"name",
		"namespace",
		"log",
		"restapi",
		"ctl",
		"etcd3",
		"bootstrap",
		"postgresql",
		"watchdog",
		"tags",
		"pgha",
	}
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
	if !slices.Contains(v.c.Mistakes, p) { // it may have been validated before
		v.c.Mistakes = append(v.c.Mistakes, p)
	}
}

func (v *validator) warn(path, format string, args ...any) {
	w := Warning{Path: path, Message: fmt.Sprintf(format, args...)}
	if !slices.Contains(v.c.Warnings, w) { // it may have been validated before
		v.c.Warnings = append(v.c.Warnings, w)
	}
}

func (v *validator) oneOf(path, value string, allowed ...string) {
	if !slices.Contains(allowed, value) {
		v.bad(path, value, "expected "+pgoptions.AnyOf(allowed))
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

// address checks one host:port that others connect to.
func (v *validator) address(path, value string, port int) {
	host, _, err := SplitHostPort(value, 0)
	switch {
	case err != nil:
		v.bad(path, value, fmt.Sprintf("%s%d", wantHostPort, port))
	case strings.Contains(host, ","):
		v.bad(path, value,
			fmt.Sprintf("expected a single address at which other members reach this one, e.g. 10.0.0.1:%d", port))
	case isAnyHost(host):
		v.bad(path, value, fmt.Sprintf("expected an address that others can connect to, e.g. 10.0.0.1:%d", port))
	case isLoopbackHost(host):
		v.warn(path, "%s: a loopback address, which other hosts cannot connect to", quoteValue(value))
	}
}

func (v *validator) identity() {
	c := v.c
	if c.Scope == "" {
		v.missing("scope", "the name of the cluster, e.g. main")
	} else if strings.ContainsAny(c.Scope, "/\x00") || hasControl(c.Scope) {
		v.bad("scope", c.Scope, "expected a name without slashes or control characters, because it is part of the keys in the consensus store")
	}
	if hasControl(c.Namespace) {
		v.bad("namespace", c.Namespace, "expected a path without control characters, e.g. /service")
	}
}

func (v *validator) name() {
	name := v.c.Name
	switch {
	case name == "":
		v.missing("name", "a name for this member, unique in the cluster, e.g. its host name")
	case name == reservedName:
		v.bad("name", name, "expected another name, this one is reserved")
	case strings.ContainsAny(name, "/,*\"") || hasControl(name) || strings.TrimSpace(name) != name:
		v.bad(
			"name",
			name,
			`expected a name without / , * " or surrounding spaces, because it is used in store keys and in synchronous_standby_names`,
		)
	}
}

func hasControl(s string) bool {
	return strings.ContainsFunc(s, func(r rune) bool { return r < ' ' || r == 0x7f })
}

func (v *validator) log() {
	l := v.c.Log
	v.oneOf("log.type", l.Type, "plain", "json")
	if !slices.Contains([]string{"debug", "info", "warn", "error"}, l.Level) {
		v.bad("log.level", l.Level, "expected DEBUG, INFO, WARNING or ERROR")
	}
	if _, err := logformat.New(logformat.Options{JSON: l.Line().JSON, Format: l.Format}); err != nil {
		v.bad("log.format", l.Format, err.Error())
	}
	if _, err := logformat.New(logformat.Options{DateFormat: l.DateFormat}); err != nil {
		v.bad("log.dateformat", l.DateFormat, err.Error())
	}
	if l.Mode < 0 || l.Mode > 0o777 {
		v.bad("log.mode", fmt.Sprintf("%#o", l.Mode), "expected permissions, e.g. 0640")
	}
	if l.MaxQueueSize < 0 {
		v.bad("log.max_queue_size", fmt.Sprint(l.MaxQueueSize), "expected a number of lines, such as 1000")
	}
	if l.FileNum < 0 {
		v.bad("log.file_num", fmt.Sprint(l.FileNum), "expected 0 or more")
	}
	if l.FileSize <= 0 {
		v.bad("log.file_size", fmt.Sprint(int64(l.FileSize)), "expected a size above 0, e.g. 25MB")
	}
	if len(l.StaticFields) > 0 && l.Type != "json" {
		v.warn("log.static_fields", "has no effect unless log.type is json")
	}
}

func (v *validator) restAPI() {
	r := v.c.RestAPI
	if r.Listen == "" {
		v.missing("restapi.listen", "host:port, e.g. 0.0.0.0:8008")
		return
	}
	if _, _, err := SplitHostPort(r.Listen, 0); err != nil {
		v.bad("restapi.listen", r.Listen, wantHostPort+"8008")
	} else if host, _, _ := SplitHostPort(r.Listen, 0); r.ConnectAddress == r.Listen && isAnyHost(host) {
		// The default equals listen, which works for clusters on a single host.
		v.warn(
			"restapi.connect_address",
			"%s: other members cannot connect to this address; set one that they can reach, e.g. 10.0.0.1:8008",
			quoteValue(r.Listen),
		)
	} else {
		v.address("restapi.connect_address", r.ConnectAddress, portRestAPI)
	}
	v.oneOf("restapi.verify_client", r.VerifyClient, VerifyClientNone, VerifyClientOptional, VerifyClientRequired)
	v.oneOf("restapi.server_tokens", r.ServerTokens, "original", "productonly", "minimal")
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
	for i, entry := range r.Allowlist {
		if !validNetwork(entry) {
			v.bad(fmt.Sprintf("restapi.allowlist[%d]", i), entry,
				"expected a host name, an address or a network, e.g. 10.0.0.0/24")
		}
	}
}

func (v *validator) credentials(path string, c Credentials) {
	switch {
	case c.Username == "" && c.Password.IsSet():
		v.missing(path+".username", "a user name for the password")
	case c.Username != "" && !c.Password.IsSet():
		v.missing(path+".password", "a password for the user name")
	}
}

// withoutNetmask converts a network with a dotted mask (10.0.0.0/255.255.255.0) to prefix notation. Other input is
// returned unchanged.
func withoutNetmask(s string) string {
	network, text, _ := strings.Cut(s, "/")
	mask, err := netip.ParseAddr(text)
	if err != nil || !mask.Is4() {
		return s
	}
	bytes := mask.As4()
	if ones, bits := net.IPMask(bytes[:]).Size(); bits != 0 {
		return fmt.Sprintf("%s/%d", network, ones)
	}
	return s
}

func validNetwork(s string) bool {
	if strings.Contains(s, "/") {
		_, err := netip.ParsePrefix(s)
		return err == nil
	}
	if _, err := netip.ParseAddr(s); err == nil {
		return true
	}
	return regexp.MustCompile(`^[A-Za-z0-9_]([A-Za-z0-9_.-]*[A-Za-z0-9_.])?$`).MatchString(s)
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
	v.oneOf("etcd3.protocol", e.Protocol, "http", "https")
	if e.Port < 1 || e.Port > 65535 {
		v.bad("etcd3.port", fmt.Sprint(e.Port), "expected a port between 1 and 65535")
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

package config

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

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
	case s.typeName() == "address" && isLoopbackHost(host):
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

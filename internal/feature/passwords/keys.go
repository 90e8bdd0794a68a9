package passwords

import (
	"cmp"
	"fmt"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strings"

	"github.com/pgha/pgha/internal/base/clienturl"
	"github.com/pgha/pgha/internal/base/credential"
	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/config"
)

const (
	keyPassword, keyURI, keySSLMode = "password", "uri", "sslmode"
	// clientCAFile is where an application's host or container has the key ca.crt, as in the strings of init.
	clientCAFile = "/etc/pgha/" + pki.CAFileName
)

// Endpoint describes how applications reach the cluster.
type Endpoint struct {
	// Addresses are host:port pairs.
	Addresses []string
	// TLS is true if the servers have certificates. CA is their issuer's, in PEM format, or empty if it is unknown.
	TLS   bool
	CA    []byte
	Route clienturl.Route
}

// endpointOf returns the Endpoint that the settings describe.
func endpointOf(c *config.Config, d config.Dynamic) Endpoint {
	ssl, _ := pgoptions.ParseBool(cmp.Or(c.PostgreSQL.Parameters["ssl"], d.PostgreSQL.Parameters["ssl"])) // off if unset
	e := Endpoint{
		Addresses: c.Pgha.Credentials.Addresses, Route: clienturl.Route{FailoverTimeout: d.FailoverTimeout},
		TLS: c.Pgha.TLS.ForPostgreSQL() || ssl,
	}
	if c.Pgha.TLS.ForPostgreSQL() {
		// A missing or oversized file must not hold up the password.
		if ca, _ := os.ReadFile(filepath.Join(c.Pgha.TLS.Dir, pki.CAFileName)); len(ca) <= credential.MaxCASize {
			e.CA = ca
		}
	}
	return e
}

// sslMode returns the mode for credentials that have these keys so far. A delivered mode is never changed, and a URI
// without one stays as it is, because the application that uses it may lack the CA's certificate.
func (e Endpoint) sslMode(delivered map[string][]byte) string {
	switch mode := strings.TrimSpace(string(delivered[keySSLMode])); {
	case mode != "" || len(delivered[keyURI]) > 0:
		return mode
	case e.TLS:
		return "verify-full"
	}
	return "prefer"
}

// keys returns the files or the Secret's keys for a role, given the delivered ones. Most names are those of PGO, and
// username is Zalando's.
func (e Endpoint) keys(role string, login credential.Login, delivered map[string][]byte) map[string][]byte {
	data := map[string][]byte{"user": []byte(role), "username": []byte(role), keyPassword: []byte(login.Password)}
	if len(e.Addresses) == 0 {
		return data
	}
	var hosts, ports []string
	for _, address := range e.Addresses {
		host, port, _ := net.SplitHostPort(address) // validated with the configuration
		hosts, ports = append(hosts, host), append(ports, port)
	}
	escape := func(s string) string { return strings.ReplaceAll(url.QueryEscape(s), "+", "%20") }
	database := cmp.Or(login.Database, "postgres")
	target := strings.Join(e.Addresses, ",") + "/" + escape(database)
	var common []string // only parameters that the drivers without libpq accept too
	jdbc := []string{"user=" + escape(role), "password=" + escape(login.Password)}
	e.Route.ManyHosts = len(hosts) > 1
	if e.Route.ManyHosts {
		common, jdbc = append(common, "target_session_attrs=read-write"), append(jdbc, "targetServerType=primary")
	}
	mode := e.sslMode(delivered)
	if mode != "" {
		tls := "sslmode=" + escape(mode)
		if strings.HasPrefix(mode, "verify-") {
			tls += "&sslrootcert=" + clientCAFile
		}
		common, jdbc = append(common, tls), append(jdbc, tls, clienturl.JDBC())
	}
	uri := func(parameters ...string) string {
		return strings.TrimSuffix(fmt.Sprintf("postgresql://%s:%s@%s?%s", escape(role), escape(login.Password), target,
			strings.Join(parameters, "&")), "?")
	}
	for key, value := range map[string]string{
		"host": strings.Join(hosts, ","), "port": strings.Join(ports, ","), "dbname": database,
		keySSLMode: mode, pki.CAFileName: string(e.CA),
		keyURI: uri(common...), "libpq-uri": uri(append(common, e.Route.Libpq())...),
		"jdbc-uri": "jdbc:postgresql://" + target + "?" + strings.Join(jdbc, "&"),
	} {
		if value != "" {
			data[key] = []byte(value)
		}
	}
	return data
}

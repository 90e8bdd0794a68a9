package postgres

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"strings"

	"github.com/pgha/pgha/internal/postgres/conf"
)

// helperPassFile writes the password and service files for one program run. It returns the environment variables that
// refer to them and a function that removes them.
func (c *connector) helperPassFile(src Source, cred Credentials) (env []string, cleanup func(), err error) {
	files := map[string]string{} // content by environment variable
	if cred.Password != "" {
		if files["PGPASSFILE"], err = passText(src, cred); err != nil {
			return nil, nil, err
		}
	}
	if key := cred.Extra["sslpassword"]; key != "" {
		if strings.ContainsAny(key, "\r\n") {
			return nil, nil, errors.New("sslpassword must not contain a line break")
		}
		files["PGSERVICEFILE"] = "[" + helperService + "]\nsslpassword=" + key + "\n"
	}
	cleanup = func() {
		for variable := range files {
			_ = os.Remove(c.helperFile(variable))
		}
	}
	if len(files) == 0 {
		return nil, cleanup, nil
	}
	if err := c.Data.EnsureDir(c.opt.StateDir); err != nil {
		return nil, nil, err
	}
	for variable, text := range files {
		if err := c.Data.WriteFile(c.helperFile(variable), []byte(text), 0o600); err != nil {
			return nil, nil, err
		}
		env = append(env, variable+"="+c.helperFile(variable))
	}
	return env, cleanup, nil
}

// helperService is the connection service that holds secrets, which must not appear on a command line.
const helperService = "pgha"

func (c *connector) helperFile(variable string) string {
	return filepath.Join(c.opt.StateDir, strings.ToLower(variable)+".helper")
}

// helperConnInfo returns the connection parameters for pg_basebackup and pg_rewind.
func (c *connector) helperConnInfo(src Source, cred Credentials, database string, major int) map[string]string {
	kv := connKeywords(c.credentialsFor(src, cred), major)
	kv["host"] = src.Host
	kv["port"] = src.Port
	kv["user"] = cred.Username
	kv["dbname"] = database
	if kv["sslpassword"] != "" {
		delete(kv, "sslpassword")
		kv["service"] = helperService
	}
	kv["connect_timeout"] = "10"
	// Detect a dead source in seconds instead of hours.
	kv["keepalives_idle"] = "10"
	kv["keepalives_interval"] = "5"
	kv["keepalives_count"] = "3"
	kv["krbsrvname"] = c.krbSrvName()
	return kv
}

// passText returns the password file lines for a source. libpq matches a socket directory as localhost.
func passText(src Source, cred Credentials) (string, error) {
	var entries []conf.PassEntry
	for host := range strings.SplitSeq(src.Host, ",") {
		entries = append(entries, conf.PassEntry{
			Host: host, Port: src.Port, Database: "*", User: cred.Username, Password: cred.Password,
		})
		if strings.HasPrefix(host, "/") {
			entries = append(entries, entries[len(entries)-1])
			entries[len(entries)-1].Host = "localhost"
		}
	}
	return conf.RenderPassFile(entries)
}

// primaryConnInfo renders the WAL receiver's connection string (row H-092). Unless userTimeout is true, it requests a
// short wal_sender_timeout, so that a dead standby neither delays the primary's shutdown nor remains a synchronous
// standby.
func (cf *ConfigFiles) primaryConnInfo(src Source, major int, userTimeout bool) (string, error) {
	kv := connKeywords(cf.conns.credentialsFor(src, cf.now.Load().Replication), major)
	kv["user"] = cf.now.Load().Replication.Username
	kv["host"] = src.Host
	kv["port"] = src.Port
	kv["dbname"] = cmp.Or(src.Database, cf.opt.Database)
	if cf.now.Load().Replication.Password != "" {
		kv["passfile"] = cf.passFile()
	}
	kv["application_name"], kv["krbsrvname"] = ApplicationName(cmp.Or(src.StreamName, cf.opt.Name)), cf.krbSrvName()
	options := sessionSettings(major, connectionSettings())
	if !userTimeout {
		options["wal_sender_timeout"] = streamTimeout
		// A WAL receiver ignores connect_timeout. Without a limit, TCP's backoff would delay its return after an
		// outage.
		kv["tcp_user_timeout"] = "5000"
	}
	kv["options"] = sessionOptions(options)
	return conf.RenderConnInfo(kv)
}

// connKeywords returns the libpq keywords of a role that the given version supports (row C-078).
func connKeywords(cred Credentials, major int) map[string]string {
	since := map[string]int{
		"sslmode": 0, "sslcert": 0, "sslkey": 0, "sslrootcert": 0, "sslcrl": 0,
		"gssencmode": 0, "channel_binding": 0, "sslpassword": 0, "sslcrldir": 0, "sslnegotiation": 17,
		"require_auth": 16,
	}
	kv := map[string]string{"sslmode": "prefer", "gssencmode": "prefer", "channel_binding": "prefer"}
	for k, v := range cred.Extra {
		if from, known := since[k]; known && major >= from && v != "" {
			kv[k] = v
		}
	}
	return kv
}

// streamTimeout is the replication timeout for both ends of a stream. It exceeds the typical stalls of a slow disk.
const streamTimeout = "5s"

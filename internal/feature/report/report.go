// Package report collects what a bug report needs, without secrets: each member's configuration and recent logs.
//
// Secrets are removed twice: by their values, which each member knows for itself, and by their names and forms. Of
// PostgreSQL's log only the server's own events are kept, because statements and their errors contain users' data.
package report

import (
	"archive/tar"
	"compress/gzip"
	"context"
	"errors"
	"io"
	"maps"
	"os"
	"path"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/lazy"
	"github.com/pgha/pgha/internal/base/redact"
	"github.com/pgha/pgha/internal/base/textfile"
	"github.com/pgha/pgha/internal/base/yamldoc"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature"
)

// Path is the REST route that returns a member's Files.
const Path = "/pgha/report"

// serverLogBytes is how much of the end of each log of PostgreSQL is read.
const serverLogBytes = 256 << 10

// Files maps file names to their text.
type Files map[string]string

// Register adds the route Path. configFile is the agent's, and agentLog returns its latest log lines.
func Register(host *feature.Host, configFile string, agentLog func() string) {
	feature.Get(Path, api.Admin, func(context.Context) Files {
		c := host.Settings().Config
		files := Files{"agent.log": agentLog(), "pgha.yml": ReadConfiguration(configFile)}
		for _, path := range serverLogs(c) {
			files["postgresql.log"] += serverEvents(tail(path))
		}
		return files.Redact(Secrets(c))
	}).Mount(host)
}

// Fetch returns the files of a member, and waits for them at most timeout.
func Fetch(ctx context.Context, c *admin.Client, m cluster.Member, timeout time.Duration) (Files, error) {
	return admin.Get[Files](ctx, c, m, timeout, Path)
}

// ReadConfiguration returns a configuration file as Document does, or the reason why it cannot be read. Its local file
// follows as a second document.
func ReadConfiguration(path string) string {
	text, err := textfile.ReadFile(path)
	if err != nil {
		return "# " + err.Error() + "\n"
	}
	if local, err := textfile.ReadFile(config.LocalFile(path)); err == nil {
		return Document(string(text)) + "--- # " + config.LocalFile(path) + "\n" + Document(string(local))
	}
	return Document(string(text))
}

// serverLogs returns the server's standard error, and the file to which its logging collector writes that format.
func serverLogs(c *config.Config) []string {
	paths := []string{filepath.Join(c.Pgha.StateDir, "postgres.log")}
	current := tail(filepath.Join(c.PostgreSQL.DataDir, "current_logfiles"))
	for line := range strings.Lines(current) {
		if path, ok := strings.CutPrefix(strings.TrimSpace(line), "stderr "); ok {
			if !filepath.IsAbs(path) {
				path = filepath.Join(c.PostgreSQL.DataDir, path)
			}
			paths = append(paths, path)
		}
	}
	return paths
}

// tail returns the complete lines at the end of a file, or nothing if it cannot be read.
func tail(path string) string {
	f, err := os.Open(path)
	if err != nil {
		return ""
	}
	defer func() { _ = f.Close() }() // it is only read
	_, err = f.Seek(-serverLogBytes, io.SeekEnd)
	data, _ := io.ReadAll(io.LimitReader(f, serverLogBytes))
	if err != nil { // the file is shorter
		return string(data)
	}
	_, rest, _ := strings.Cut(string(data), "\n")
	return rest
}

// serverMessage matches the start of the messages of the level LOG that the server writes about itself. Extensions such
// as pgaudit and pg_cron, functions, and translated messages put statements and data at that level too.
const serverMessage = `^(aborting|all server|archive|archiver|automatic (aggressive )?(vacuum|analyze)|background worker|` +
	`checkpoint|completed backup|configuration file|consistent recovery|could not|database system|duration:|` +
	`entering standby|fetching timeline|invalid (record|magic|resource|page|primary|checkpoint)|invalidating|` +
	`last completed|listening on|new (target )?timeline|parameter "|primary server|process \d|received|record with|` +
	`recovery|recovered|redo|replication terminated|restartpoint|restarted WAL|restored log|selected new|` +
	`server process|shutting down|standby "|started streaming|starting|startup process|temporary file|terminating|` +
	`unexpected (EOF|pageaddr|timeline)|waiting for WAL|[a-z ]+ \(PID \d+\) (was terminated|exited))`

var (
	serverLogLine      = lazy.Regexp(`^(\S.*?\b)??([A-Z]+[1-5]?):  (?:[0-9A-Z]{5}: )?(.*)`)
	knownServerMessage = lazy.Regexp(serverMessage)
	systemErrorMessage = lazy.Regexp(`^(could not (read|write|open|fsync|extend)|invalid page|requested WAL|` +
		`page verification|replication slot|canceling (the )?wait for synchronous|archiving )`)
	privateDetail = lazy.Regexp(`(^duration: \S+ ms|parameter "[^"]*"(?: changed to|:)) .*`)
)

// serverEvents returns the lines of a log in PostgreSQL's stderr format that describe the server itself. It omits
// details, continuation lines and the errors of statements, and cuts off the text of statements and the values
// of settings.
func serverEvents(log string) string {
	var b strings.Builder
	for line := range strings.Lines(log) {
		m := serverLogLine().FindStringSubmatch(line)
		if m != nil && (m[2] == "LOG" && knownServerMessage().MatchString(m[3]) || m[2] == "FATAL" || m[2] == "PANIC" ||
			(m[2] == "ERROR" || m[2] == "WARNING") && systemErrorMessage().MatchString(m[3])) {
			b.WriteString(m[1] + m[2] + ":  " + privateDetail().ReplaceAllString(m[3], "$1 (omitted)") + "\n")
		}
	}
	return b.String()
}

var (
	journalEntry = lazy.Regexp(`^\d\S+ \S+ (\S+)`)
	ownProgram   = lazy.Regexp(`^\(?(pgha-|systemd|Keepalived|etcd|haproxy|pgbouncer)`)
)

// Journal returns the output of journalctl in a format short-* with only the entries of pgha's own programs. With
// log_destination = syslog, the agent's unit also has PostgreSQL's complete log.
func Journal(text string) string {
	var b strings.Builder
	keep := true
	for line := range strings.Lines(text) {
		if m := journalEntry().FindStringSubmatch(line); m != nil { // other lines continue an entry
			keep = ownProgram().MatchString(m[1])
		}
		if keep {
			b.WriteString(line)
		}
	}
	return b.String()
}

// Secrets returns the passwords and keys in a configuration, and the cluster secrets that it refers to.
func Secrets(c *config.Config) []string {
	secrets := secretsIn(reflect.ValueOf(c))
	text, _ := textfile.ReadFile(c.Pgha.TLS.SecretFile) // a user who cannot read it cannot read the logs either
	return append(secrets, strings.Fields(string(text))...)
}

func secretsIn(v reflect.Value) (secrets []string) {
	if !v.IsValid() || !v.CanInterface() {
		return nil
	}
	if s, ok := reflect.TypeAssert[config.Secret](v); ok {
		return []string{s.Reveal()}
	}
	switch v.Kind() {
	case reflect.Pointer, reflect.Interface:
		return secretsIn(v.Elem())
	case reflect.Struct:
		for _, field := range v.Fields() {
			secrets = append(secrets, secretsIn(field)...)
		}
	case reflect.Slice, reflect.Map:
		for _, element := range v.Seq2() {
			secrets = append(secrets, secretsIn(element)...)
		}
	default:
	}
	return secrets
}

var scriptOutput = lazy.Regexp(`("script": ?"[^"]*", ?"output": ?").*"`)

// Redact removes these secrets, and all that have a known name or form, from the files. It also removes what users'
// scripts have printed into the agent's log. It returns f.
func (f Files) Redact(secrets []string) Files {
	for name, text := range f {
		text = scriptOutput().ReplaceAllString(text, `${1}(omitted)"`)
		f[name] = redact.WebPaths(redact.Text(redact.Values(text, secrets)))
	}
	return f
}

// Document returns a YAML or JSON document as YAML, without comments, and with the values that redact.Setting
// leaves. A document that cannot be parsed is left out. The result still needs Redact.
func Document(text string) string {
	// A password without quotes may have become a tag or an anchor, which redactNode would keep.
	doc, err := yamldoc.Parse([]byte(text))
	hasAnchor := slices.ContainsFunc(doc.Mistakes, func(m yamldoc.MistakeError) bool { return m.FirstLine == 0 })
	var root yaml.Node // unlike doc, it still has the duplicate keys and aliases
	if err != nil || hasAnchor || yaml.Unmarshal([]byte(text), &root) != nil {
		return "# omitted, because it is not valid YAML\n"
	}
	redactNode(&root, "")
	out, _ := yaml.Marshal(&root) // it has just been parsed
	return string(out)
}

func redactNode(n *yaml.Node, path string) {
	n.HeadComment, n.LineComment = "", ""
	n.FootComment, n.Style = "", 0
	if n.Kind == yaml.ScalarNode {
		if value := redact.Setting(path, n.Value); value != n.Value {
			n.SetString(value)
		}
	}
	for i, child := range n.Content {
		switch {
		case n.Kind != yaml.MappingNode:
			redactNode(child, path)
		case i%2 == 0:
			redactNode(child, "")
		default:
			redactNode(child, path+"."+n.Content[i-1].Value)
		}
	}
}

// WriteArchive writes the files as a .tar.gz archive, below the directory dir. Names come from the members, so they
// are kept from leaving that directory.
func (f Files) WriteArchive(w io.Writer, dir string, modified time.Time) error {
	compressed := gzip.NewWriter(w)
	archive := tar.NewWriter(compressed)
	for _, name := range slices.Sorted(maps.Keys(f)) {
		err := archive.WriteHeader(&tar.Header{
			Name: path.Join(dir, path.Clean("/"+name)), Mode: 0o644, Size: int64(len(f[name])),
			ModTime: modified.Truncate(time.Second), // tar would round it into the future
		})
		if err == nil {
			_, err = io.WriteString(archive, f[name])
		}
		if err != nil {
			return err
		}
	}
	return errors.Join(archive.Close(), compressed.Close())
}

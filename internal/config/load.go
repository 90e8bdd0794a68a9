package config

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/url"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"time"

	yaml "go.yaml.in/yaml/v3"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/base/redact"
	"github.com/pgha/pgha/internal/base/textfile"
)

// Load reads an agent's configuration from a file, or from a directory whose *.yml and *.yaml files are merged in name
// order. A file's LocalFile overrides it. Environment variables, in the form of os.Environ, override the files (C-001 to
// C-003). If path is empty or does not exist, only the environment is used.
//
// The result is complete and valid. If the sources could be read, an error has the type Problems and lists all
// problems. For a member that already belongs to a cluster, invalid cluster settings are only Mistakes.
func Load(path string, environ []string) (*Config, error) {
	c, err := load(path, environ, (*Config).Validate)
	if found, invalid := errors.AsType[Problems](err); invalid {
		if c, again := load(path, environ, (*Config).validateWithSavedSettings); again == nil {
			c.Mistakes = found
			return c, nil
		}
	}
	return c, err
}

// LoadClient is like Load for a client such as pghactl. The settings of the local server may be missing.
func LoadClient(path string, environ []string) (*Config, error) {
	return load(path, environ, (*Config).ValidateClient)
}

// Parse is like Load for the content of a file. name is used in messages.
func Parse(name string, text []byte, environ []string) (*Config, error) {
	tree, err := parseFile(name, text)
	if err != nil {
		return nil, err
	}
	return build(tree, environ, nil, (*Config).Validate)
}

// ParseClient is like LoadClient without an environment, for the content of a file. name is used in messages.
func ParseClient(name string, text []byte) (*Config, error) {
	tree, err := parseFile(name, text)
	if err != nil {
		return nil, err
	}
	return build(tree, nil, nil, (*Config).ValidateClient)
}

// LocalFile returns the optional file that overrides the one at path, such as pgha.local.yml for pgha.yml. It holds the
// operator's own settings if the other is generated.
func LocalFile(path string) string {
	ext := filepath.Ext(path)
	return strings.TrimSuffix(path, ext) + ".local" + ext
}

// ParseWithLocalFile is like LoadClient without an environment, with text in place of the file at path.
func ParseWithLocalFile(path string, text []byte) (*Config, error) {
	root, err := parseFile(path, text)
	if err == nil {
		err = root.mergeFiles(existing(LocalFile(path)))
	}
	if err != nil {
		return nil, err
	}
	return build(root, nil, nil, (*Config).ValidateClient)
}

// existing returns path as a list, or nothing if there is no such file. Reading it reports any other error.
func existing(path string) []string {
	if _, err := os.Lstat(path); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return []string{path}
}

func load(path string, environ []string, validate func(*Config) error) (*Config, error) {
	tree, environ, warnings, err := read(path, environ)
	if err != nil {
		return nil, err
	}
	return build(tree, environ, warnings, validate)
}

// Print returns the merged files and environment as YAML, without passwords (C-013).
func Print(path string, environ []string) ([]byte, error) {
	root, environ, _, err := read(path, environ)
	if err != nil {
		return nil, err
	}
	_ = mergeEnvironment(root, environ) // Load reports the unknown variables
	root.hideSecrets()
	for _, s := range bind("", &Config{}).all() {
		if n := root.lookup(s.path); n != nil && s.field.Type() == reflect.TypeFor[Secret]() {
			*n = *newText(redact.Hidden, n.origin)
		}
	}
	return yaml.Marshal(root.toYAML())
}

// Merged returns the merged files and environment as YAML, with their passwords and without any validation.
func Merged(path string, environ []string) ([]byte, error) {
	root, environ, _, err := read(path, environ)
	if err != nil {
		return nil, err
	}
	_ = mergeEnvironment(root, environ) // the program that uses the file reports the unknown variables
	return yaml.Marshal(root.toYAML())
}

// read returns the configuration tree and the environment variables that apply to it.
func read(path string, environ []string) (*node, []string, Problems, error) {
	tree, found, err := readTree(path)
	if err != nil || found {
		return tree, environ, nil, err
	}
	env := parseEnviron(environ)
	for _, prefix := range []string{prefixPgha, prefixPatroni} {
		name := prefix + configurationVariable
		text, ok := env[name]
		if !ok {
			continue
		}
		tree, err = parseFile(name, []byte(text))
		return tree, nil, nil, err
	}
	if tree, _ := fromEnvironment(env); len(tree.keys) == 0 && path != "" {
		return nil, nil, nil, fmt.Errorf("config %s: no such file or directory, and no %s* variables", path, prefixPgha)
	}
	var warnings Problems
	if path != "" {
		warnings = Problems{{Kind: Doubtful, Want: "config " + path + " does not exist: using only environment variables"}}
	}
	return newMap(path), environ, warnings, nil
}

// readTree reads a file or directory. The second result is false if there is none.
func readTree(path string) (*node, bool, error) {
	if path == "" {
		return nil, false, nil
	}
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, false, nil
	}
	if err != nil {
		return nil, false, fmt.Errorf("config: %w", err)
	}
	files := append([]string{path}, existing(LocalFile(path))...)
	if info.IsDir() {
		if files, err = filesIn(path); err != nil {
			return nil, false, err
		}
	}
	root := newMap(path)
	return root, true, root.mergeFiles(files)
}

func (n *node) mergeFiles(files []string) error {
	for _, file := range files {
		data, err := textfile.ReadFile(file)
		if err != nil {
			return fmt.Errorf("config: %w", err)
		}
		tree, err := parseFile(file, data)
		if err != nil {
			return err
		}
		n.merge(tree)
		n.mistakes = append(n.mistakes, tree.mistakes...)
	}
	return nil
}

func filesIn(dir string) ([]string, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, fmt.Errorf("config: %w", err)
	}
	var files []string
	for _, entry := range entries {
		ext := filepath.Ext(entry.Name())
		if (ext == ".yml" || ext == ".yaml") && !entry.IsDir() {
			files = append(files, filepath.Join(dir, entry.Name()))
		}
	}
	if len(files) == 0 {
		return nil, fmt.Errorf("config %s: the directory has no *.yml or *.yaml file", dir)
	}
	slices.Sort(files)
	return files, nil
}

func parseFile(name string, text []byte) (*node, error) {
	tree, err := parseYAML(name, text)
	if err != nil {
		return nil, err
	}
	switch tree.kind {
	case mapNode:
		return tree, nil
	case nullNode:
		return newMap(name), nil
	default:
		return nil, fmt.Errorf("%s: expected a mapping of settings, found %s", name, tree.describe())
	}
}

// build creates a Config from a tree and the environment.
func build(root *node, environ []string, warnings Problems, validate func(*Config) error) (*Config, error) {
	warnings = append(warnings, mergeEnvironment(root, environ)...)
	if len(root.keys) == 0 {
		return nil, errors.New("no configuration found: pass a configuration file, or set PGHA_* environment variables")
	}
	modernize(root)
	problems, ignored := chooseStore(root)
	problems = append(problems, refuseCitus(root)...)
	problems = append(problems, refuseJoinVariable(root, environ)...)
	problems = append(problems, applyKubernetesNamespace(root)...)

	c := Default()
	d := newDecoder()
	d.ignoredKeys = ignoredKeys()
	d.structure(bind("", c), root)
	if root.get("bootstrap") != nil && c.Bootstrap == nil {
		c.Bootstrap = &Bootstrap{} // an empty section still allows the member to bootstrap
	}
	if b := root.get("bootstrap"); b != nil && b.get("data_source") != nil && c.Bootstrap.DataSource == nil {
		c.Bootstrap.DataSource = &DataSource{} // a section without keys must not lead to an empty database
	}
	c.Mistakes = append(root.mistakes, d.mistakes...)
	problems = append(problems, c.without(d.problems)...)
	c.Ignored = append(ignored, d.ignored...)
	for _, w := range Effective(c, Dynamic{}).Warnings {
		if w.Kind == Ignored {
			c.Ignored = append(c.Ignored, w.Path+": "+w.Want)
		} else {
			c.Warnings = append(c.Warnings, w)
		}
	}
	c.Warnings = append(warnings, c.Warnings...)
	c.origins = d.origins
	c.complete()
	c.checkProtections()

	if err := validate(c); err != nil {
		var more Problems
		if !errors.As(err, &more) {
			return nil, err
		}
		problems = append(problems, c.without(unreported(more, slices.Concat(problems, d.mistakes)))...)
		c.complete()
	}
	if len(problems) > 0 {
		return nil, append(problems, c.Mistakes...)
	}
	return c, nil
}

// mergeEnvironment overrides the tree with environment variables and warns about unknown ones.
func mergeEnvironment(root *node, environ []string) Problems {
	vars, unknown := fromEnvironment(parseEnviron(environ))
	dropAliases(root, vars)
	root.merge(vars)
	return unknown
}

// refuseJoinVariable refuses the former name of the seeds. A member that ignored it could create a second cluster.
func refuseJoinVariable(root *node, environ []string) Problems {
	const name = "PGHA_EMBEDDED_ETCD_JOIN"
	if parseEnviron(environ)[name] == "" || root.lookup("pgha.etcd.seeds") != nil {
		return nil
	}
	return Problems{{Path: name, Want: "unknown variable: rename it to PGHA_EMBEDDED_ETCD_SEEDS"}}
}

// without replaces invalid nonessential values by their defaults and records them as mistakes. It returns the remaining
// problems.
func (c *Config) without(found Problems) (fatal Problems) {
	for _, p := range found {
		if !nonessential(p.Path) {
			fatal = append(fatal, p)
			continue
		}
		c.resetToDefault(p.Path)
		p.Instead = "using the default"
		c.Mistakes = append(c.Mistakes, p)
	}
	return fatal
}

// nonessential reports whether an invalid value at path is replaced by its default. No data depends on these settings,
// and Patroni also runs with such a file.
func nonessential(path string) bool {
	return strings.HasPrefix(path, "tags.") || slices.ContainsFunc(bind("", &Config{}).all(), func(s setting) bool {
		return s.has(flagLenient) && (path == s.path || strings.HasPrefix(path, s.path+"."))
	})
}

func (c *Config) resetToDefault(path string) {
	if tag, ok := strings.CutPrefix(path, "tags."); ok {
		delete(c.Tags, tag)
	}
	defaults := bind("", Default()).all()
	for i, s := range bind("", c).all() {
		if s.path == path {
			s.field.Set(defaults[i].field)
		}
	}
}

// unreported removes problems that are consequences of known ones, such as an invalid value that is then also missing.
func unreported(more, known Problems) Problems {
	return slices.DeleteFunc(more, func(p Problem) bool {
		for _, k := range known {
			if k.Path == p.Path || strings.HasPrefix(k.Path, p.Path+".") || strings.HasPrefix(p.Path, k.Path+".") {
				return true
			}
			if k.Path != "" && strings.HasPrefix(p.Path, "etcd3") && slices.Contains(storeSections, k.Path) {
				return true
			}
		}
		return false
	})
}

// dropAliases removes the file's aliases of settings that a variable overrides.
func dropAliases(root, vars *node) {
	for _, section := range []string{"etcd", "etcd3"} {
		if vars.get(section).get("srv") == nil || root.get(section) == nil {
			continue
		}
		for _, alias := range []string{"discovery_srv", "srv_domain"} {
			root.get(section).remove(alias)
		}
	}
}

// validateWithSavedSettings is like Validate, but for a member whose file has invalid cluster settings. Every member
// gets the same declaration, so exiting would let one typing error stop them all. A member that belongs to a cluster
// does not need those settings: it declares nothing, and the ones it has saved replace an invalid bootstrap.dcs.
//
// Without data and saved settings, nothing is replaced, because the member could create a cluster that lacks the
// intended durability or backups.
func (c *Config) validateWithSavedSettings() error {
	saved := c.savedSettings()
	if saved == nil {
		return c.Validate()
	}
	g := &c.Pgha
	g.Declared = nil
	g.DeclaredInvalid = true
	g.Declaration, g.DeclaredID = "", ""
	if b := c.Bootstrap; b != nil {
		_, valid := (&validator{c: &Config{}}).dynamic("", b.DCS)
		ttlTooShort := !c.Store().IsEtcd() && CheckDocumentStoreTTL(b.DCS) != nil
		if !valid || ttlTooShort {
			b.DCS = saved
		}
	}
	return c.Validate()
}

// savedSettings returns the dynamic configuration with which the member's data was last used, or nil.
func (c *Config) savedSettings() map[string]any {
	if _, err := os.Stat(filepath.Join(c.PostgreSQL.DataDir, "PG_VERSION")); err != nil {
		return nil
	}
	text, err := fsutil.ReadSmall(filepath.Join(c.Pgha.StateDir, SavedDynamicFile), fsutil.SmallFileMax)
	if err != nil {
		return nil
	}
	saved, _ := decodeObject(text) // nil if it is invalid
	return saved
}

// Default returns the default settings. Load fills in those derived from other settings, such as state_dir from
// data_dir.
func Default() *Config {
	c := &Config{}
	bind("", c).setDefaults()
	return c
}

// complete fills in derived settings and normalizes values.
func (c *Config) complete() {
	c.Namespace = cleanNamespace(c.Namespace)
	for i, entry := range c.RestAPI.Allowlist {
		c.RestAPI.Allowlist[i] = withoutNetmask(entry)
	}
	if portOptional(c.RestAPI.Listen) {
		c.RestAPI.Listen = withPort(c.RestAPI.Listen, portRestAPI)
	}
	c.RestAPI.ConnectAddress = cmp.Or(c.RestAPI.ConnectAddress, c.RestAPI.Listen)
	c.RestAPI.ConnectAddress = withPort(c.RestAPI.ConnectAddress, portRestAPI)
	if own := c.Ctl.Authentication; !own.IsSet() && !own.Password.IsSet() {
		c.Ctl.Authentication = c.RestAPI.Authentication
	}
	c.Ctl.CACert = cmp.Or(c.Ctl.CACert, c.RestAPI.CAFile)
	if b := c.Bootstrap; b != nil {
		b.Method = cmp.Or(b.Method, "initdb")
	}
	c.Pgha.DeclaredID = c.Pgha.declaredID()
	c.completeZone()
	c.completePostgreSQL()
	c.completeTLS()
	c.completePoolers()
	c.completeStore()
	c.completeEmbeddedEtcd()
	c.completeEtcd()
}

func (c *Config) completePostgreSQL() {
	p := &c.PostgreSQL
	for _, dir := range []*string{&p.DataDir, &p.ConfigDir, &p.BinDir, &c.Pgha.StateDir, &c.Pgha.Etcd.DataDir} {
		if *dir != "" {
			*dir = filepath.Clean(*dir)
		}
	}
	if filepath.IsAbs(p.DataDir) {
		p.ConfigDir = cmp.Or(p.ConfigDir, p.DataDir)
		c.Pgha.StateDir = cmp.Or(c.Pgha.StateDir, p.DataDir+".pgha")
		p.Pgpass = cmp.Or(p.Pgpass, filepath.Join(c.Pgha.StateDir, "pgpass"))
	}
	_, hasNoSync := c.Tags[tagNoSync]
	_, hasPriority := c.Tags[tagSyncPriority]
	hasSyncTag := hasNoSync || hasPriority
	delay := p.RecoveryConf["recovery_min_apply_delay"] + p.Parameters["recovery_min_apply_delay"]
	isDelayed := strings.ContainsAny(delay, "123456789")
	if isDelayed && pgoptions.Truthy(c.Tags[tagNoFailover]) && !hasSyncTag {
		// A delayed standby must not be a voter: voting would replay all WAL and defeat the delay.
		c.Tags = maps.Clone(c.Tags)
		c.Tags[tagNoSync] = true
	}
	if hosts, port := p.ListenAddresses(); p.ConnectAddress == "" && len(hosts) > 0 && !isAnyHost(hosts[0]) {
		p.ConnectAddress = hostPort(hosts[0], port)
	}
	p.ConnectAddress = withPort(p.ConnectAddress, portPostgreSQL)
	p.ProxyAddress = withPort(p.ProxyAddress, portPostgreSQL)
	if p.Authentication.Rewind.Username == "" {
		p.Authentication.Rewind = p.Authentication.Superuser
	}
}

func (c *Config) completeEmbeddedEtcd() {
	e := &c.Pgha.Etcd
	for i, addr := range e.Seeds {
		e.Seeds[i] = withPort(addr, portEtcd)
	}
	if !e.Enabled {
		if len(e.Seeds) > 0 && !c.Etcd3.named() {
			c.Etcd3.Hosts = slices.Clone(e.Seeds)
		}
		return
	}
	e.ListenClient = cmp.Or(e.ListenClient, hostPort("127.0.0.1", portEtcd))
	e.ListenPeer = cmp.Or(e.ListenPeer, hostPort("127.0.0.1", portEtcdPeer))
	if portOptional(e.ListenClient) {
		e.ListenClient = withPort(e.ListenClient, portEtcd)
	}
	if portOptional(e.ListenPeer) {
		e.ListenPeer = withPort(e.ListenPeer, portEtcdPeer)
	}
	e.AdvertiseClient = cmp.Or(e.AdvertiseClient, e.ListenClient)
	e.AdvertisePeer = cmp.Or(e.AdvertisePeer, e.ListenPeer)
	e.AdvertiseClient, e.AdvertisePeer = withPort(e.AdvertiseClient, portEtcd), withPort(e.AdvertisePeer, portEtcdPeer)
	e.Name = cmp.Or(e.Name, c.Name)
	// Without an etcd3 section, the client uses the members listed here.
	if c.Etcd3.named() {
		return
	}
	c.Etcd3.Hosts = slices.Concat([]string{e.AdvertiseClient}, e.Seeds)
}

func (c *Config) completeEtcd() {
	e := &c.Etcd3
	for _, field := range []*string{&e.URL, &e.Proxy} {
		u, err := url.Parse(*field)
		if err != nil || u.Host == "" {
			continue
		}
		if u.Scheme == "http" || u.Scheme == "https" {
			e.Protocol = u.Scheme
		}
		if u.User == nil {
			continue
		}
		e.Username = cmp.Or(e.Username, u.User.Username())
		if password, ok := u.User.Password(); ok && !e.Password.IsSet() {
			e.Password = NewSecret(password)
		}
		u.User = nil
		*field = u.String()
	}
}

// named reports whether the section names any server.
func (e Etcd3) named() bool {
	return len(e.Hosts) > 0 || cmp.Or(e.Host, e.URL, e.Proxy, e.SRV) != ""
}

// Endpoints returns the URLs of the servers. It is empty if they come only from SRV records.
func (e Etcd3) Endpoints() []string {
	switch {
	case e.Proxy != "":
		return []string{e.endpoint(e.Proxy)}
	case e.URL != "":
		return []string{e.endpoint(e.URL)}
	}
	hosts := e.Hosts
	if len(hosts) == 0 && e.Host != "" {
		hosts = []string{e.Host}
	}
	list := make([]string, 0, len(hosts))
	for _, host := range hosts {
		if endpoint := e.endpoint(host); !slices.Contains(list, endpoint) {
			list = append(list, endpoint)
		}
	}
	return list
}

// endpoint completes an address with protocol and port, and drops a path.
func (e Etcd3) endpoint(address string) string {
	protocol, rest, ok := strings.Cut(address, "://")
	if !ok {
		protocol, rest = e.Protocol, address
	}
	rest, _, _ = strings.Cut(rest, "/")
	return protocol + "://" + withPort(rest, e.Port)
}

// withPort adds the default port to an address without one. An invalid address is returned unchanged, for Validate to
// report.
func withPort(address string, port int) string {
	host, p, err := SplitHostPort(address, port)
	if err != nil {
		return address
	}
	return hostPort(host, p)
}

var slashes = regexp.MustCompile(`/+`)

// cleanNamespace normalizes a key prefix to the form /a/b. The root is "".
func cleanNamespace(s string) string {
	s = slashes.ReplaceAllString("/"+s, "/")
	return strings.TrimRight(s, "/")
}

// ElectionTimeoutFor returns etcd's election timeout. The default is a sixth of the failover timeout: etcd waits for up
// to twice that time, and the voters need a working store for the second half of the failover timeout.
func (e EmbeddedEtcd) ElectionTimeoutFor(d Dynamic) time.Duration {
	return cmp.Or(e.ElectionTimeout, min(max(d.FailoverTimeout/6, 5*e.HeartbeatInterval), maxElectionTimeout))
}

// maxElectionTimeout is the longest election timeout that etcd accepts.
const maxElectionTimeout = 50 * time.Second

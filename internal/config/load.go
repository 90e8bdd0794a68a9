package config

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"

	yaml "go.yaml.in/yaml/v3"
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
	mergeEnvironment(root, environ)
	root.hideSecrets()
	for _, s := range bind("", &Config{}).all() {
		if n := root.lookup(s.path); n != nil && s.field.Type() == reflect.TypeFor[Secret]() {
			*n = *newText(hidden, n.origin)
		}
	}
	return yaml.Marshal(root.toAny())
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
		data, err := os.ReadFile(file)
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
			if k.Path != "" && strings.HasPrefix(p.Path, "etcd3") && slices.Contains(storeSections(), k.Path) {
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

package container

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// Environment holds variables by name. An empty value counts as unset.
type Environment map[string]string

// ParseEnvironment converts a list in the form of os.Environ.
func ParseEnvironment(environ []string) Environment {
	env := Environment{}
	for _, entry := range environ {
		if name, value, ok := strings.Cut(entry, "="); ok {
			env[name] = value
		}
	}
	return env
}

// List returns the variables in the form of os.Environ, sorted by name.
func (e Environment) List() (environ []string) {
	for _, name := range slices.Sorted(maps.Keys(e)) {
		environ = append(environ, name+"="+e[name])
	}
	return environ
}

var fileVariable = regexp.MustCompile(`^((?:PATRONI|PGHA|POSTGRES)_[A-Z0-9_]*)_FILE$`)

// variableInFile returns NAME for a variable NAME_FILE, which keeps a secret out of the container's definition.
func variableInFile(variable string) (name string, ok bool) {
	match := fileVariable.FindStringSubmatch(variable)
	if match == nil || strings.HasPrefix(variable, "PGHA_TLS_") { // those are settings of the agent
		return "", false
	}
	return match[1], true
}

// readFiles replaces each variable NAME_FILE by NAME, with the content of the file.
func (e Environment) readFiles(host Host) error {
	for _, variable := range slices.Sorted(maps.Keys(e)) {
		name, ok := variableInFile(variable)
		path := e[variable]
		if !ok || path == "" {
			continue
		}
		if e[name] != "" {
			return fmt.Errorf("both %s and %s are set; use one", name, variable)
		}
		text, err := host.ReadFile(path)
		if err != nil {
			return fmt.Errorf("%s: could not read %s: %w", variable, path, err)
		}
		e[name] = strings.TrimRight(string(text), "\n")
		delete(e, variable)
	}
	return nil
}

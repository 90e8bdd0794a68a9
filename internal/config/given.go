package config

// Given holds the settings that one source gives, without defaults and without validation. It serves programs that
// complete a configuration before the agent loads it. The zero value has no settings.
type Given struct{ root *node }

// ReadGiven returns the settings of the files that Load reads for path. A path that does not exist has none.
func ReadGiven(path string) (Given, error) {
	root, found, err := readTree(path)
	if err != nil || !found {
		return Given{}, err
	}
	modernize(root)
	return Given{root}, nil
}

// ParseGiven is like ReadGiven for the content of a file. name is used in messages.
func ParseGiven(name string, text []byte) (Given, error) {
	root, err := parseFile(name, text)
	if err != nil {
		return Given{}, err
	}
	modernize(root)
	return Given{root}, nil
}

// GivenByVariables returns the settings of the variables in environ, which has the form of os.Environ.
func GivenByVariables(environ []string) Given {
	root, _ := fromEnvironment(parseEnviron(environ)) // Load reports the unknown variables
	return Given{root}
}

// Has reports whether the source has a key at the dotted path, even one without a value.
func (g Given) Has(path string) bool { return g.root.lookup(path) != nil }

// Text returns the single value at the dotted path as it was written, or "" if there is none.
func (g Given) Text(path string) string {
	n := g.root.lookup(path)
	if n == nil || n.kind != scalarNode {
		return ""
	}
	return n.text
}

// IsSet reports whether the source has a value at the dotted path that is not empty.
func (g Given) IsSet(path string) bool {
	n := g.root.lookup(path)
	return isGiven(n) && !n.blank()
}

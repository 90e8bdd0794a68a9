package migrate

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/pgha/pgha/internal/base/yamldoc"
)

// LocalConfig returns the content of pgha.local.yml with which generated, the current form of pgha.yml, means the same
// as the old file. local is its present content, which takes precedence, and is returned if it lacks nothing.
func (f HostFiles) LocalConfig(generated, local []byte) ([]byte, error) {
	old, oldErr := yamldoc.Parse(f.Config)
	want, wantErr := yamldoc.Parse(generated)
	own, ownErr := yamldoc.Parse(local)
	if err := errors.Join(oldErr, wantErr, ownErr); err != nil {
		return nil, err
	}
	if own.Root.Kind != yaml.MappingNode {
		own.Root = &yaml.Node{Kind: yaml.MappingNode}
	}
	if !addMissing(own.Root, edits("", old.Root, want.Root)) {
		return local, nil
	}
	text := bytes.NewBufferString("# Your own settings, which override the generated file.\n")
	encoder := yaml.NewEncoder(text)
	encoder.SetIndent(2)
	err := errors.Join(encoder.Encode(printable(own.Root)), encoder.Close())
	return text.Bytes(), err
}

// edits returns the mapping that turns want into have if it is merged into it. A null undoes a setting.
func edits(path string, have, want *yaml.Node) *yaml.Node {
	out := &yaml.Node{Kind: yaml.MappingNode}
	for i := 0; i < len(have.Content); i += 2 {
		key, value := have.Content[i], have.Content[i+1]
		switch here, other := path+key.Value, lookup(want, key.Value); {
		case here == "bootstrap.dcs" || here == "bootstrap.post_bootstrap" && (other != nil || lookup(want, "roles") != nil):
			// host.json has the first. The second has changed or become bootstrap.roles, and never runs in a cluster that
			// exists.
		case other != nil && value.Kind == yaml.MappingNode && other.Kind == yaml.MappingNode:
			if inner := edits(here+".", value, other); len(inner.Content) > 0 {
				out.Content = append(out.Content, key, inner)
			}
		case other == nil || !reflect.DeepEqual(yamldoc.Value(value), yamldoc.Value(other)):
			out.Content = append(out.Content, key, value)
		}
	}
	for i := 0; i < len(want.Content); i += 2 {
		key, value := want.Content[i], want.Content[i+1]
		if path+key.Value == "bootstrap.roles" {
			continue // it replaces post_bootstrap
		}
		if lookup(have, key.Value) == nil && (value.Kind == yaml.ScalarNode || len(value.Content) > 0) {
			out.Content = append(out.Content, key, &yaml.Node{Kind: yaml.ScalarNode, Tag: yamldoc.Null, Value: "null"})
		}
	}
	return out
}

// addMissing adds the settings that one mapping lacks from another, and reports whether there were any.
func addMissing(to, from *yaml.Node) (added bool) {
	for i := 0; i < len(from.Content); i += 2 {
		key, value := from.Content[i], from.Content[i+1]
		switch present := lookup(to, key.Value); {
		case present == nil:
			to.Content = append(to.Content, key, value)
			added = true
		case present.Kind == yaml.MappingNode && value.Kind == yaml.MappingNode:
			added = addMissing(present, value) || added
		}
	}
	return added
}

// printable returns a copy of n whose scalars keep their text and their type when they are printed.
func printable(n *yaml.Node) *yaml.Node {
	out := &yaml.Node{Kind: n.Kind}
	switch {
	case n.Kind != yaml.ScalarNode:
		for _, child := range n.Content {
			out.Content = append(out.Content, printable(child))
		}
		return out
	case n.Tag == yamldoc.Str:
		out = yamldoc.String(n.Value)
	default:
		out = yamldoc.Plain(n.Value)
	}
	out.LineComment = n.LineComment
	return out
}

// LocalPoolerEnv is like LocalConfig for pooler.local.env.
func (f HostFiles) LocalPoolerEnv(generated, local []byte) []byte {
	old, want, own := variables(f.PoolerEnv), variables(generated), variables(local)
	// These values were generated too, and have changed since.
	outdated := map[string]*regexp.Regexp{
		"PGHA_POOLER_SERVER":      regexp.MustCompile(`^127\.0\.0\.1:5000$`),
		"PGHA_POOLER_READ_SERVER": regexp.MustCompile(`^127\.0\.0\.1:5001$`),
		"PGHA_PROXY_MEMBERS":      regexp.MustCompile(`.*`), // host.json has them
		// The size was 50 divided by the number of servers, but at most 20.
		"PGHA_POOLER_SET": regexp.MustCompile(fmt.Sprintf(`^"\ndefault_pool_size=%d\nignore_startup_parameters=`+
			`extra_float_digits,tcp_user_timeout,keepalives_idle,keepalives_interval\n"$`,
			min(max(50/(1+strings.Count(old["PGHA_PROXY_MEMBERS"], ",")), 2), 20))),
	}
	for _, port := range []string{"PGHA_PROXY_LISTEN", "PGHA_PROXY_READ_LISTEN", "PGHA_PROXY_HEALTH_LISTEN"} {
		if _, open := old[port]; !open && len(old) > 0 {
			old[port] = "" // a port that the operator has closed stays closed
		}
	}
	var moved []byte
	for _, name := range slices.Sorted(maps.Keys(old)) {
		_, overridden := own[name]
		if !overridden && old[name] != want[name] && (outdated[name] == nil || !outdated[name].MatchString(old[name])) {
			moved = fmt.Appendf(moved, "%s=%s\n", name, old[name])
		}
	}
	return append(moved, local...)
}

var assignmentLine = regexp.MustCompile(`(?m)^[ \t]*(\w+)[ \t]*=[ \t]*((?:"(?:[^"\\]|\\(?s:.))*"|'[^']*')?(?:\\(?s:.)|.)*)`)

// variables returns the assignments in an environment file of systemd. The values keep their quotes and escapes.
func variables(text []byte) map[string]string {
	values := map[string]string{}
	for _, m := range assignmentLine.FindAllStringSubmatch(string(text), -1) {
		values[m[1]] = strings.TrimSpace(m[2])
	}
	return values
}

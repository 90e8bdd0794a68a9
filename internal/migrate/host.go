package migrate

import (
	"bytes"
	"encoding/json"
	"fmt"
	"regexp"

	"go.yaml.in/yaml/v3"

	"github.com/pgha/pgha/internal/base/yamldoc"
)

// HostFiles holds the files of a host that init has set up in format 1. That format has no host.json, and the operator's
// own settings are edits of these files. A file that does not exist is empty.
type HostFiles struct {
	Config     []byte // pgha.yml
	PoolerEnv  []byte // pooler.env
	Keepalived []byte // vip/keepalived.conf
	Adoption   []byte // adoption.json, which exists until an adoption is complete
}

// ReadHost returns the files of a host in format 1, or false if config, the content of pgha.yml, is not from such a
// host. read returns the content of a file beside it.
func ReadHost(config []byte, read func(name string) []byte) (HostFiles, bool) {
	if !bytes.Contains(config, []byte(`# Written by "pgha-agent init"`)) {
		return HostFiles{}, false
	}
	return HostFiles{
		Config: config, PoolerEnv: read("pooler.env"), Keepalived: read("vip/keepalived.conf"),
		Adoption: read("adoption.json"),
	}, true
}

// Description returns the fields of host.json that do not follow from these files in the same way as from current ones.
func (f HostFiles) Description() ([]byte, error) {
	doc, err := yamldoc.Parse(f.Config)
	if err != nil {
		return nil, err
	}
	value := func(path ...string) any {
		if n := lookup(doc.Root, path...); n != nil {
			return yamldoc.Value(n)
		}
		return nil
	}
	const sockets = "unix_socket_directories"
	parameters := map[string]string{} // the others are edits, so that the operator can still change them
	if n := lookup(doc.Root, "postgresql", "parameters", sockets); n != nil {
		parameters[sockets] = n.Value
	}
	h := map[string]any{
		"parameters": parameters,
		"pooler":     value("pgha", "poolers", "on_members") == true,
		"app":        submatch(`CREATE ROLE app LOGIN PASSWORD '([^']+)'`, f.Config),
		"vip_device": submatch(`(?m)^ *interface (\S+)$`, f.Keepalived),
	}
	adopted := lookup(doc.Root, "bootstrap", "dcs", "pgha", "adopted")
	if adopted != nil {
		h["adopted"] = adopted.Value
	}
	if settings := value("bootstrap", "dcs"); settings != nil {
		h["settings"] = settings
	}
	// A host of a restore must never create an empty database.
	source, isServer := value("bootstrap", "data_source"), value("postgresql") != nil
	h["restored"] = source != nil || isServer && adopted == nil && value("bootstrap", "initdb") == nil
	h["data_source"] = source
	h["resets_admin"] = source != nil && value("bootstrap", "post_bootstrap") != nil
	if len(f.Adoption) > 0 {
		var adoption map[string]json.RawMessage
		if err := json.Unmarshal(f.Adoption, &adoption); err != nil {
			return nil, fmt.Errorf("could not parse adoption.json: %w", err)
		}
		rename(adoption, map[string]string{
			"DataDir": "data_dir", "ConfigDir": "config_dir", "Unit": "unit", "Standby": "standby", "Prepared": "prepared",
		})
		h["adoption"] = adoption
	}
	return json.Marshal(h)
}

// submatch returns the first group of the first match, or "".
func submatch(pattern string, text []byte) string {
	if m := regexp.MustCompile(pattern).FindSubmatch(text); m != nil {
		return string(m[1])
	}
	return ""
}

// lookup returns the value at a path of keys, or nil. n may be nil.
func lookup(n *yaml.Node, path ...string) *yaml.Node {
	if len(path) == 0 || n == nil {
		return n
	}
	key, rest := path[0], path[1:]
	for i := 0; n.Kind == yaml.MappingNode && i < len(n.Content); i += 2 {
		if n.Content[i].Value == key {
			return lookup(n.Content[i+1], rest...)
		}
	}
	return nil
}

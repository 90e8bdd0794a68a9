package container

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/config"
)

// Release is what the Helm chart renders for the members of a cluster. The chart's hook receives it as JSON.
type Release struct {
	// Config is the content of pgha.yml.
	Config string `json:"config"`
	// Superuser is the superuser's name. It is empty if that is only in the user's Secret.
	Superuser string `json:"superuser"`
	// HasStandbys is set if there is more than one member.
	HasStandbys bool `json:"hasStandbys"`
	// Sets holds the main StatefulSet, followed by those of the value instances.
	Sets []Set `json:"sets"`
}

// Set is a StatefulSet of members, with the variables of PostgreSQL's container.
type Set struct {
	Name string     `json:"name"`
	Env  []Variable `json:"env"`
}

// Variable is a variable of a container. If ValueFrom is not nil, its value is not known before the pod starts.
type Variable struct {
	Name      string `json:"name"`
	Value     string `json:"value"`
	ValueFrom any    `json:"valueFrom"`
}

// Check loads the configuration as each set of members will. It returns the values that would stop an agent, or that
// it would refuse or ignore, under their names in the chart. Unknown keys are left to the agents, which report them and
// may be newer than the caller. Check reads no file.
func (r Release) Check() (found config.Problems) {
	for i, set := range r.Sets {
		for _, p := range r.load(set) {
			p = config.Problem{Path: valueOf(p), Value: p.Value, Want: p.Want}
			// A set inherits the top-level tags, whose problems are already listed.
			if i > 0 && strings.HasPrefix(p.Path, "tags") && !slices.Contains(found, p) {
				p.Path = fmt.Sprintf("instances[%d].%s", i-1, p.Path)
			}
			if !slices.Contains(found, p) {
				found = append(found, p)
			}
		}
	}
	return found
}

// load returns the problems of the first member of a set.
func (r Release) load(set Set) config.Problems {
	const name = "pgha.yml"
	file, err := config.ParseGiven(name, []byte(r.Config))
	if err != nil {
		return problemsOf("settings", err)
	}
	member, err := Resolve(ForAgent, file, r.environment(set), NewPod(set.Name+"-0"))
	if err != nil {
		return problemsOf("env", err)
	}
	// The loader reads this file, so the values must not be able to name one of the caller's.
	member.Env["PGHA_DECLARATION"] = os.DevNull
	loaded, err := config.Parse(name, []byte(r.Config), member.Env.List())
	if err != nil {
		return problemsOf("settings", err)
	}
	if r.Superuser == "" {
		loaded.PostgreSQL.Authentication.Superuser.Username = "" // any name may be the superuser's
	}
	found := ofKinds(loaded.Mistakes, config.Invalid, config.Harmful)
	settings, _ := loaded.InitialDynamic() // Parse has checked them
	for _, p := range slices.Concat(
		ofKinds(config.Ineffective(settings), config.Adjusted, config.Ignored),
		unknownParameters(settings),
		config.NewLockouts(loaded, nil, settings, r.HasStandbys),
	) {
		p.Path = "pgha.declared." + p.Path
		found = append(found, p)
	}
	return found
}

// NewPod returns a pod with an empty volume.
func NewPod(name string) Host {
	never := func(string) bool { return false }
	return Host{
		Name:         name,
		ReadFile:     func(string) ([]byte, error) { return nil, fs.ErrNotExist },
		Exists:       never,
		IsMountPoint: never,
	}
}

// substituted matches the variables that get a substitute for an unknown value, because other settings may need them.
var substituted = regexp.MustCompile(`_(USERNAME|PASSWORD|SECRET|URL)$`)

// environment returns the variables of a set's container, as far as they are known before it starts.
func (r Release) environment(set Set) Environment {
	env := Environment{"PGHA_ADDRESS": "192.0.2.1", "POSTGRES_USER": r.Superuser}
	for _, v := range set.Env {
		refers := strings.Contains(strings.NewReplacer("$(POD_ZONE)", "", "$(POD_NODE)", "").Replace(v.Value), "$(")
		known := v.ValueFrom == nil && !refers
		if name, ok := variableInFile(v.Name); ok {
			v.Name = name
			known = false
		}
		if known {
			env[v.Name] = v.Value
		} else if substituted.MatchString(v.Name) {
			env[v.Name] = "https://unknown.invalid/substitute"
		}
	}
	return env
}

func problemsOf(path string, err error) config.Problems {
	if found, ok := errors.AsType[config.Problems](err); ok {
		return found
	}
	return config.Problems{{Path: path, Want: err.Error()}}
}

func ofKinds(problems config.Problems, kinds ...config.Kind) config.Problems {
	return slices.DeleteFunc(problems, func(p config.Problem) bool { return !slices.Contains(kinds, p.Kind) })
}

func unknownParameters(settings []byte) (found config.Problems) {
	for _, p := range config.ChangedParameters(nil, settings) {
		if !p.Known() {
			found = append(found, config.Problem{Path: p.Path, Want: "not a PostgreSQL parameter"})
		}
	}
	return found
}

// chartValues maps settings to the values from which the chart derives them. The first match applies.
var chartValues = []struct{ setting, value string }{
	{"tags", "tags"},
	{"postgresql.data_dir", "persistence.dataDirectory"},
	{"pgha.declared.postgresql.parameters", "parameters"},
	{"pgha.declared.postgresql.pg_hba", "pgHba"},
	{"pgha.declared.pgha.backup", "backup"},
	{"pgha.declared.pgha.restore", "restore"},
	{"pgha.declared.standby_cluster", "standby"},
	{"pgha.declared", "settings"},
	{"bootstrap.initdb", "initdb"},
	{"bootstrap.data_source", "dataSource"},
	{"zookeeper", "store.zookeeper"},
	{"etcd3", "etcd"},
	{"pgha.tls", "tls"},
	{"pgha.credentials", "roleSecrets"},
}

// valueOf returns the chart's value that has caused a problem.
func valueOf(p config.Problem) string {
	path := p.Path
	if rest, ok := strings.CutPrefix(path, "bootstrap.dcs"); ok {
		path = "pgha.declared" + rest
	}
	for _, v := range chartValues {
		if rest, ok := strings.CutPrefix(path, v.setting); ok && (rest == "" || rest[0] == '.' || rest[0] == '[') {
			return v.value + rest
		}
	}
	if strings.HasPrefix(p.Origin, "PGHA_") || strings.HasPrefix(p.Origin, "PATRONI_") {
		return "env." + p.Origin
	}
	return path
}

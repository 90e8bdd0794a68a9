package setup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/command/hostdir"
	"github.com/pgha/pgha/internal/command/stack"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/hostfile"
)

// manager is the Patroni or the hand-written pgha that runs a server before a migration. Its own command-line program
// makes all requests, so the consensus store can be any that it supports.
type manager struct {
	unit
	Ctl     string   `json:"ctl"`              // patronictl or pghactl
	Config  string   `json:"config,omitempty"` // empty if the environment has the whole configuration
	Environ []string `json:"environ,omitempty"`

	// For the health checks while no manager runs.
	CertFile string `json:"cert_file,omitempty"`
	KeyFile  string `json:"key_file,omitempty"`
	NoReads  bool   `json:"no_reads,omitempty"`

	// toolVariables has the names of the variables that a backup tool inherits from the manager.
	toolVariables []string
}

var toolVariable = regexp.MustCompile(`^(PGBACKREST|WAL[EG]|BARMAN|AWS|S3|AZURE|GOOGLE|GCS|OS)_`)

func (m manager) isPgha() bool { return filepath.Base(m.Ctl) == "pghactl" }

// title returns the manager's name for messages.
func (m manager) title() string {
	if m.isPgha() {
		return "the former agent"
	}
	return "Patroni"
}

// findManager returns the manager that runs on a host that init has not set up, and false if there is none.
func findManager(ctx context.Context) (manager, bool, error) {
	services := findServices(ctx, "patroni*.service")
	text, _ := hostdir.ReadOwnFile(hostfile.DefaultConfig) // a hand-written file may belong to postgres
	if _, earlier := hostdir.EarlierFiles(hostfile.DefaultConfig); !earlier && !hostfile.ByInit(text) {
		services = append(services, findServices(ctx, "pgha-agent.service")...)
	}
	programs := map[string]string{"patroni": "patronictl", "patroni.py": "patronictl.py", "pgha-agent": "pghactl"}
	isProgram := func(arg string) bool { return filepath.IsAbs(arg) && programs[filepath.Base(arg)] != "" }
	// The units of an exporter and of a Raft controller have such names too.
	services = slices.DeleteFunc(services, func(s service) bool { return !slices.ContainsFunc(s.args, isProgram) })
	switch {
	case len(services) == 0:
		return manager{}, false, nil
	case len(services) > 1:
		return manager{}, true, errhint.With(fmt.Errorf("both %s and %s run on this host", services[0].Name, services[1].Name),
			"init sets up one cluster on a host; to replace only the daemons, see %s", migrationPage)
	}
	s := services[0]
	i := slices.IndexFunc(s.args, isProgram)
	m := manager{unit: s.unit, Ctl: filepath.Join(filepath.Dir(s.args[i]), programs[filepath.Base(s.args[i])])}
	if last := s.args[len(s.args)-1]; i+1 < len(s.args) && !strings.HasPrefix(last, "-") {
		m.Config = last
	}
	environ, err := os.ReadFile("/proc/" + s.pid + "/environ")
	if err != nil { // in a container, root may lack the capability for that
		text, _ := runAsPostgres(ctx, "cat", "/proc/"+s.pid+"/environ") // the agent's is closed to that user too
		environ = []byte(text)
	}
	for _, variable := range splitAtZeros(string(environ)) {
		if name, _, _ := strings.Cut(variable, "="); toolVariable.MatchString(name) {
			m.toolVariables = append(m.toolVariables, name)
		}
	}
	m.Environ = slices.DeleteFunc(splitAtZeros(string(environ)), func(variable string) bool {
		return !strings.HasPrefix(variable, "PATRONI_") && !strings.HasPrefix(variable, "PGHA_")
	})
	return m, true, nil
}

// control runs a command of the manager's program as postgres.
func (m manager) control(ctx context.Context, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	line := []string{"-u", "postgres", "--", m.Ctl}
	if m.Config != "" {
		line = append(line, "-c", m.Config)
	}
	cmd := newCommand(ctx, nil, "runuser", append(line, args...)...)
	cmd.Env = append(cmd.Env, m.Environ...)
	out, err := output(cmd)
	if err != nil {
		return "", fmt.Errorf("%s %s failed: %w", filepath.Base(m.Ctl), args[0], err)
	}
	return out, nil
}

// file returns the member's own configuration.
func (m manager) file() (file map[string]any, _ error) {
	text, err := config.Merged(m.Config, m.Environ)
	if err == nil {
		err = yaml.Unmarshal(text, &file)
	}
	if err != nil {
		return nil, fmt.Errorf("could not read the configuration of %s: %w", m.Name, err)
	}
	return file, nil
}

// settings returns the cluster's dynamic configuration.
func (m manager) settings(ctx context.Context) (settings map[string]any, _ error) {
	if m.isPgha() { // its output hides secrets
		snapshot, err := m.snapshot(ctx)
		if i := slices.IndexFunc(snapshot.KVs, func(kv dcs.KV) bool { return kv.Key == dcs.KeyConfig }); i >= 0 {
			err = yaml.Unmarshal(snapshot.KVs[i].Value, &settings)
		}
		return settings, err
	}
	out, err := m.control(ctx, "show-config")
	if err != nil {
		return nil, err
	}
	return settings, yaml.Unmarshal([]byte(out), &settings)
}

// withStore calls use with the manager's store, which must be one that pgha supports.
func (m manager) withStore(ctx context.Context, use func(context.Context, *config.Config, dcs.Store) error) error {
	c, err := config.LoadClient(m.Config, m.Environ)
	if err != nil {
		return err
	}
	store, err := openStore(c)
	if err != nil {
		return err
	}
	defer func() { _ = store.Close() }() // all requests have ended
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return use(ctx, c, store)
}

func (m manager) snapshot(ctx context.Context) (snapshot dcs.Snapshot, _ error) {
	err := m.withStore(ctx, func(ctx context.Context, _ *config.Config, store dcs.Store) (err error) {
		snapshot, err = store.Load(ctx)
		return err
	})
	return snapshot, err
}

// setPause pauses or resumes the cluster, unless it already is in that state.
func (m manager) setPause(ctx context.Context, pause bool) error {
	args := []string{"resume"}
	if pause {
		args = []string{"pause", "--wait"}
	}
	_, err := m.control(ctx, args...)
	if err == nil {
		return nil
	}
	if settings, failure := m.settings(ctx); failure == nil && (settings["pause"] == true) == pause {
		return nil
	}
	return err
}

// formerMember is a row of "patronictl list".
type formerMember struct {
	Member, Host, Role, State string
	Tags                      map[string]any
}

func (f formerMember) isLeader() bool { return strings.HasSuffix(f.Role, "Leader") }

func (f formerMember) isRunning() bool { return f.State == "running" || f.State == "streaming" }

// host returns the address without the port, which the list shows if it is not the default one.
func (f formerMember) host() string {
	if host := hostfile.HostOf(f.Host); host != "" {
		return host
	}
	return strings.Trim(f.Host, "[]")
}

// members returns the members, the leader first.
func (m manager) members(ctx context.Context) (members []formerMember, _ error) {
	out, err := m.control(ctx, "list", "--format", "json")
	if err == nil {
		err = json.Unmarshal([]byte(out), &members)
	}
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(members, formerMember.isLeader)
	if i < 0 {
		return nil, errhint.With(errors.New("the cluster has no leader"), "see %s list", filepath.Base(m.Ctl))
	}
	return slices.Concat(members[i:i+1], members[:i], members[i+1:]), nil
}

// describeAPI records what the health checks expect of the manager's REST API.
func (m *manager) describeAPI(file map[string]any) {
	api := stack.Section(file, "restapi")
	m.CertFile = stack.Text(api, "certfile")
	m.KeyFile = stack.Text(api, "keyfile")
	m.NoReads = hasTag(stack.Section(file, "tags"), "noloadbalance")
}

func hasTag(tags map[string]any, name string) bool { return pgoptions.Truthy(tags[name]) }

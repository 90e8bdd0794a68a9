package setup

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/command/hostdir"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/hostfile"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// testMachine returns a host with one address, on which the given PostgreSQL versions report themselves as installed.
func testMachine(t *testing.T, hostname, address string, versions ...string) machine {
	t.Helper()
	root := t.TempDir()
	for _, version := range versions {
		dir, script := filepath.Join(root, version), "#!/bin/sh\necho 'postgres (PostgreSQL) "+version+".1'\n"
		if err := errors.Join(os.Mkdir(dir, 0o700), pgtest.WriteProgram(dir+"/postgres", []byte(script))); err != nil {
			t.Fatal(err)
		}
	}
	names := map[string]string{"db1": "127.0.1.1", "db2": "10.0.0.2", "db3": "10.0.0.3"}
	return machine{
		hostname:    hostname,
		addresses:   []netip.Addr{netip.MustParseAddr("127.0.0.1"), netip.MustParseAddr(address)},
		binPatterns: []string{root + "/*"},
		lookup: func(_ context.Context, host string) ([]netip.Addr, error) {
			if ip, ok := names[host]; ok {
				host = ip
			}
			ip, err := netip.ParseAddr(host)
			return []netip.Addr{ip}, err
		},
	}
}

func defaults() Options {
	return Options{
		Choices: hostfile.Choices{Hosts: []string{"10.0.0.1", "10.0.0.2", "10.0.0.3"}}, Config: hostfile.DefaultConfig, Format: "text",
	}
}

// testToken returns the token of a new cluster, with a change of its choices.
func testToken(change func(*hostfile.Choices)) string {
	c := hostfile.Choices{Hosts: defaults().Hosts, Cluster: "main", Port: 5432, PGVersion: 15, SynchronousMode: "quorum"}
	change(&c)
	return hostfile.EncodeToken(hostfile.NewSecret(), c)
}

// planned is a run of init that has been planned. The embedded host is the new one.
type planned struct {
	*hostfile.Host
	*transition
	old   *hostfile.Host
	flags Options
	dir   *hostdir.Dir
}

func planWith(t *testing.T, dir *hostdir.Dir, old *hostfile.Host, o Options, f facts) (*planned, error) {
	t.Helper()
	next, err := plan(t.Context(), old, o, f)
	if err != nil {
		return nil, err
	}
	return &planned{Host: next.host, transition: next, old: old, flags: o, dir: dir}, nil
}

// planNew plans a host that init has not set up.
func planNew(t *testing.T, o Options, m machine) (*planned, error) {
	t.Helper()
	return planWith(t, hostdir.Of(o.Config), nil, o, facts{machine: m})
}

func (p *planned) report() report { return newReport(p.old, p.transition, p.flags) }

func (p *planned) command(stderr io.Writer) command {
	return command{flags: p.flags, console: Console{Out: io.Discard, Err: stderr}, dir: p.dir}
}

func (p *planned) delta() delta {
	return delta{cmd: p.command(io.Discard), old: p.old, next: p.host, t: p.transition}
}

func (p *planned) save() error { return p.dir.Save(p.host) }

// load returns the plan and its configuration as the agent reads it, which must produce no warning.
func load(t *testing.T, o Options, m machine) (*planned, *config.Config) {
	t.Helper()
	p, err := planNew(t, o, m)
	if err != nil {
		t.Fatal(err)
	}
	c, err := config.Parse("pgha.yml", configuration(t, p), nil)
	if err != nil {
		t.Fatal(err)
	}
	if len(c.Warnings)+len(c.Ignored) > 0 {
		t.Errorf("warnings %v, ignored settings %v", c.Warnings, c.Ignored)
	}
	return p, c
}

func configuration(t *testing.T, p *planned) []byte {
	t.Helper()
	text, err := p.Render("pgha.yml")
	if err != nil {
		t.Fatal(err)
	}
	return []byte(text)
}

func passwords(c *config.Config) []string {
	auth := c.PostgreSQL.Authentication
	return []string{auth.Superuser.Password.Reveal(), auth.Replication.Password.Reveal(), c.RestAPI.Authentication.Password.Reveal()}
}

// firstHost returns the plan of a first host whose files are in a temporary directory, like the state of its agent.
func firstHost(t *testing.T, change func(*Options)) *planned {
	t.Helper()
	o := defaults()
	o.Config = filepath.Join(t.TempDir(), "pgha.yml")
	change(&o)
	writeTestFile(t, config.LocalFile(o.Config), "pgha:\n  state_dir: "+t.TempDir()+"\n")
	p, _ := load(t, o, testMachine(t, "db1", "10.0.0.1", "15"))
	return p
}

// writeFiles makes the changes of the files that p needs, and returns their texts.
func writeFiles(t *testing.T, p *planned) (texts []string) {
	t.Helper()
	d := p.delta()
	changes, _, err := d.fileChanges()
	if p.old == nil {
		changes = append(d.firstChanges(), changes...)
	} else {
		changes = append(changes, d.saveChanges()...)
	}
	for _, c := range changes {
		if err = errors.Join(err, c.apply(t.Context())); c.text != "" {
			texts = append(texts, c.text)
		}
	}
	if err != nil {
		t.Fatal(err)
	}
	return texts
}

func writeTestFile(t *testing.T, path, text string) {
	t.Helper()
	if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), 0o600)); err != nil {
		t.Fatal(err)
	}
}

func readTestFile(path string) string {
	text, _ := os.ReadFile(path)
	return string(text)
}

// planStored plans a later run on the host with the given configuration file. It completes f with the local facts, and
// with a machine that has the address of o, unless f has one.
func planStored(t *testing.T, configFile string, o Options, f facts) (*planned, error) {
	t.Helper()
	dir := hostdir.Of(configFile)
	old, err := dir.Load()
	if err != nil {
		t.Fatal(err)
	}
	if f.member, err = observeMember(old); err != nil {
		return nil, err
	}
	if f.machine.lookup == nil {
		f.machine = testMachine(t, "db1", cmp.Or(o.Address, old.Address))
	}
	f.appPassword = readAppPassword(configFile)
	stored := old.Document().Text
	defer func() {
		if old.Document().Text != stored {
			t.Error("the transition has modified the old host")
		}
	}()
	return planWith(t, dir, old, o, f)
}

// again plans a later run on the host of p. It is never a mere repair.
func again(t *testing.T, p *planned, o Options) (*planned, error) {
	t.Helper()
	o.DryRun = true
	return planStored(t, p.ConfigFile, o, facts{})
}

func mustPlanAgain(t *testing.T, p *planned, o Options) *planned {
	t.Helper()
	next, err := again(t, p, o)
	if err != nil {
		t.Fatal(err)
	}
	return next
}

// repair runs init without other flags than --force, and returns the number of changes and the warnings.
func repair(t *testing.T, configFile string, force bool) (int, string) {
	t.Helper()
	p, err := planStored(t, configFile, Options{Force: force}, facts{})
	if err != nil {
		t.Fatal(err)
	}
	var warnings strings.Builder
	changes, err := p.command(&warnings).apply(t.Context(), p.old, p.transition)
	if err != nil {
		t.Fatal(err)
	}
	return len(changes), warnings.String()
}

func printedToken(t *testing.T, p *planned) string {
	t.Helper()
	var out strings.Builder
	p.flags.Format = "text"
	if err := p.report().print(t.Context(), &out, nil); err != nil {
		t.Fatal(err)
	}
	_, text, _ := strings.Cut(out.String(), "full control of the cluster.")
	return strings.Fields(text)[0]
}

// saveSettings stores the cluster's settings as the agent does.
func saveSettings(t *testing.T, p *planned, text string) {
	t.Helper()
	path := filepath.Join(p.config.Pgha.StateDir, config.SavedDynamicFile)
	writeTestFile(t, path, text)
	pgtest.Chown(t, path)
}

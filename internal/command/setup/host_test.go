package setup

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature/tokenrotation"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// newHost returns the plan of a first host whose files are in a temporary directory, like the state of its agent.
func newHost(t *testing.T, change func(*Options)) *plan {
	t.Helper()
	o := defaults()
	o.Config = filepath.Join(t.TempDir(), "pgha.yml")
	change(&o)
	writeTestFile(t, config.LocalFile(o.Config), "pgha:\n  state_dir: "+t.TempDir()+"\n")
	p, _ := load(t, o, testMachine(t, "db1", "10.0.0.1", "15"))
	return p
}

// writeFiles makes the changes of the files that p needs, and returns their texts.
func writeFiles(t *testing.T, p *plan) (texts []string) {
	t.Helper()
	changes, _, err := p.fileChanges(Console{Err: io.Discard})
	if p.old == nil {
		changes = append(p.firstChanges(t.Context()), changes...)
	} else {
		changes = append(changes, p.saveChanges()...)
	}
	for _, c := range changes {
		if err = errors.Join(err, c.apply()); c.text != "" {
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

// again returns the plan of a later run on the host of p, which has the address of o if that is set.
func again(t *testing.T, p *plan, o Options) (*plan, error) {
	t.Helper()
	old, err := loadHost(p.configFile)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel() // there is no cluster to query
	next, err := changedPlan(ctx, o, testMachine(t, "db1", cmp.Or(o.Address, p.Address)), old)
	if err == nil {
		err = next.finish()
	}
	return next, err
}

func mustPlanAgain(t *testing.T, p *plan, o Options) *plan {
	t.Helper()
	next, err := again(t, p, o)
	if err != nil {
		t.Fatal(err)
	}
	return next
}

// repairHost runs init without other flags than --force, and returns the number of changes and the warnings.
func repairHost(t *testing.T, p *plan, force bool) (int, string) {
	t.Helper()
	next, out := mustPlanAgain(t, p, Options{Force: force}), new(strings.Builder)
	changes, err := next.repair(t.Context(), Console{Out: io.Discard, Err: out})
	if err != nil {
		t.Fatal(err)
	}
	return len(changes), out.String()
}

func TestRepair_RestoresEachFileAndKeepsEdits(t *testing.T) {
	p := newHost(t, func(o *Options) { o.VIP = "10.0.0.9" })
	p.VIPDevice, p.Former = "eth0", []string{newSecret()}
	writeFiles(t, p)
	files, err := p.files()
	if err != nil || len(files) < 8 {
		t.Fatalf("%d files, error %v", len(files), err)
	}
	for _, f := range files {
		if err := os.Remove(f.path); err != nil {
			t.Fatal(err)
		}
		if n, _ := repairHost(t, p, false); n != 1 || readTestFile(f.path) != f.text {
			t.Errorf("%s was deleted: %d changes", f.path, n)
		}
		edited := f.text + "mine: true\n"
		writeTestFile(t, f.path, edited)
		n, warning := repairHost(t, p, false)
		if n != 0 || !strings.Contains(warning, f.path) || strings.Contains(warning, "+mine") ||
			strings.Contains(warning, "-mine") == f.secret || strings.Contains(warning, p.Secrets[0]) {
			t.Errorf("%s was edited: %d changes, and the warning:\n%s", f.path, n, warning)
		}
		if _, _, err := mustPlanAgain(t, p, Options{}).fileChanges(Console{Err: io.Discard}); err == nil {
			t.Errorf("a run with flags would replace the edited %s", f.path)
		}
		repairHost(t, p, true)
		if f.path == p.path("cluster.secret") {
			if readTestFile(f.path) != edited {
				t.Error("--force has replaced the secret")
			}
			writeTestFile(t, f.path, f.text)
			continue
		}
		if readTestFile(f.path) != f.text || readTestFile(f.path+".edited") != edited {
			t.Errorf("--force did not replace %s, or kept no copy", f.path)
		}
	}
	if n, warning := repairHost(t, p, false); n != 0 || warning != "" {
		t.Errorf("a sound host has %d changes, and the warning %q", n, warning)
	}
}

func TestRepair_ReplacesFileOfAnotherVersion(t *testing.T) {
	p := newHost(t, func(*Options) {})
	writeFiles(t, p)
	want := readTestFile(p.configFile)
	writeTestFile(t, p.configFile, "scope: main\n")
	p.Checksums[p.configFile] = checksum("scope: main\n")
	if err := p.save(); err != nil {
		t.Fatal(err)
	}
	if _, warning := repairHost(t, p, false); warning != "" || readTestFile(p.configFile) != want {
		t.Errorf("the file was not replaced: %s", warning)
	}
}

func TestDifference_HidesPasswords(t *testing.T) {
	p := newHost(t, func(*Options) {})
	text := update{file: file{text: string(configuration(t, p))}, present: "scope: main\n"}.difference()
	for _, secret := range []string{p.password("superuser"), p.password("restapi"), p.AppVerifier, p.AdminVerifier} {
		if strings.Contains(text, secret) || !strings.Contains(text, "+name:") {
			t.Fatalf("got:\n%s", text)
		}
	}
}

func TestChangedPlan_CompletesInterruptedRunOnce(t *testing.T) {
	first := newHost(t, func(*Options) {})
	if _, _, err := first.fileChanges(Console{Err: io.Discard}); err != nil || first.save() != nil {
		t.Fatal(err)
	}
	files, _ := first.files()
	for _, want := range []int{len(files), 0} {
		p := mustPlanAgain(t, first, first.flags)
		if got := writeFiles(t, p); len(got) != want || p.token() != first.token() {
			t.Errorf("got %q, want %d files and the same token", got, want)
		}
	}
	_, err := again(t, first, Options{Token: encodeToken(newSecret(), first.Choices)})
	if err == nil || !strings.Contains(err.Error(), "another cluster") {
		t.Errorf("with a foreign token: %v", err)
	}
}

func TestChangedPlan_AddsPoolerAndKeepsLocalFile(t *testing.T) {
	first := newHost(t, func(*Options) {})
	writeFiles(t, first)
	pooled, local := Options{Choices: Choices{Pooler: true}}, config.LocalFile(first.configFile)
	writeTestFile(t, local, "tags: {nofailover: true}\npgha: {tls: {hosts: [db.example.com]}}\n")
	p := mustPlanAgain(t, first, pooled)
	if !p.config.Pgha.Poolers.OnMembers || !slices.Contains(p.PoolerNames, "db.example.com") {
		t.Errorf("poolers %+v, names %q", p.config.Pgha.Poolers, p.PoolerNames)
	}
	if c, err := config.LoadClient(first.configFile, nil); err != nil || len(c.Pgha.TLS.Hosts) != 1 || c.Name != "db1" {
		t.Errorf("the agent does not merge both files: %v", err)
	}
	writeTestFile(t, local, "pgha:\n  poolers: {addresses: ['10.0.0.9:6432'], password: secret}\n")
	if _, err := again(t, first, pooled); err == nil || !strings.Contains(err.Error(), "other poolers") {
		t.Errorf("with other poolers: %v", err)
	}
}

func TestLoadConfig_RefusesFileOfAnotherUser(t *testing.T) {
	first := newHost(t, func(*Options) {})
	writeFiles(t, first)
	local := config.LocalFile(first.configFile)
	writeTestFile(t, local, "tags: {nofailover: true}\n")
	if _, err := first.loadConfig(); err != nil {
		t.Fatal(err)
	}
	pgtest.Chown(t, local)
	if _, err := first.loadConfig(); err == nil {
		t.Error("root has read a file of postgres")
	}
}

func TestChangedPlan_MovesEveryUseOfTheAddress(t *testing.T) {
	first := newHost(t, func(o *Options) { o.Pooler = true })
	if _, _, err := first.fileChanges(Console{Err: io.Discard}); err != nil || first.save() != nil {
		t.Fatal(err)
	}
	p := mustPlanAgain(t, first, Options{Address: "10.0.0.21"})
	files, err := p.files()
	for _, f := range append(files, p.document()) {
		if strings.Contains(f.text, "10.0.0.1") || err != nil {
			t.Errorf("%s has the old address (%v):\n%s", f.path, err, f.text)
		}
	}
	pair, err := tls.X509KeyPair([]byte(files[0].text), []byte(files[0].text))
	if err != nil || pair.Leaf.VerifyHostname("10.0.0.21") != nil {
		t.Errorf("the poolers' certificate lacks the address: %v", err)
	}
	for address, want := range map[string]string{
		"10.0.0.2": "another host", "10.0.0.22": "not an address of this host", "127.0.0.1": "cannot connect",
	} {
		p := mustPlanAgain(t, first, Options{})
		p.flags.Address = address
		if err := p.move(t.Context(), testMachine(t, "db1", "10.0.0.1")); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", address, err, want)
		}
	}
}

func TestChanges_InterruptedMoveIsNoEdit(t *testing.T) {
	first := newHost(t, func(*Options) {})
	writeFiles(t, first)
	changes, _, err := mustPlanAgain(t, first, Options{Address: "10.0.0.21"}).fileChanges(Console{Err: io.Discard})
	for _, c := range changes { // the description is not saved
		err = errors.Join(err, c.apply())
	}
	if n, warning := repairHost(t, first, true); err != nil || n != 0 || !strings.Contains(warning, "interrupted") {
		t.Errorf("a repair has %d changes, the warning %q and the error %v", n, warning, err)
	}
	writeFiles(t, mustPlanAgain(t, first, Options{Address: "10.0.0.22"}))
	if n, warning := repairHost(t, first, false); n != 0 || warning != "" {
		t.Errorf("after the next move, a repair has %d changes and the warning %q", n, warning)
	}
}

func TestLocalFile_ReplacesSourceOfEarlierRestore(t *testing.T) {
	p := newHost(t, func(o *Options) { o.Backup = "/mnt/backups" })
	p.flags.ToTime = "2026-01-05 14:30:00+01"
	restoreFrom(t, p, "")
	writeTestFile(t, config.LocalFile(p.configFile), "bootstrap: {data_source: {cluster: main}}\n")
	c, err := p.loadConfig()
	if err != nil || c.Bootstrap.DataSource.ToTime+c.Bootstrap.DataSource.TakeOverAt != "" || len(c.Bootstrap.DCS) == 0 {
		t.Errorf("got %+v, %v", c, err)
	}
}

func printedToken(t *testing.T, p *plan) string {
	t.Helper()
	var out strings.Builder
	p.flags.Format = "text"
	if err := p.print(t.Context(), &out, nil); err != nil {
		t.Fatal(err)
	}
	_, text, _ := strings.Cut(out.String(), "full control of the cluster.")
	return strings.Fields(text)[0]
}

// saveSettings stores the cluster's settings as the agent does.
func saveSettings(t *testing.T, p *plan, text string) {
	t.Helper()
	path := filepath.Join(p.config.Pgha.StateDir, config.SavedDynamicFile)
	writeTestFile(t, path, text)
	pgtest.Chown(t, path)
}

func TestChangedPlan_TokenHasCurrentMembersAndSettings(t *testing.T) {
	first := newHost(t, func(o *Options) { o.SynchronousMode = "quorum" })
	writeFiles(t, first)
	if bytes.Contains(configuration(t, first), []byte(keyOf(first.Secrets[0]))) {
		t.Error("the configuration contains the secret")
	}
	saveSettings(t, first, `{"synchronous_mode": true, "pgha": {"adopted": "1", "backup": {"to": "/mnt/new"}}}`)
	members := []string{"10.0.0.5:2379", "10.0.0.1:2379", "[fd00::4]:2379"}
	if err := config.SaveAddresses(first.config.EtcdMembersFile(), members); err != nil {
		t.Fatal(err)
	}
	p := mustPlanAgain(t, first, first.flags) // the first command remains valid
	if texts := writeFiles(t, p); len(texts) > 0 {
		t.Errorf("the repeated command has changed the host: %q", texts)
	}
	_, c, err := parseToken(printedToken(t, p))
	if err != nil || c.SynchronousMode != "on" || c.Backup != "/mnt/new" || fmt.Sprint(c.Hosts) != "[10.0.0.1 10.0.0.5 fd00::4]" {
		t.Errorf("got %+v, %v", c, err)
	}
	if got := first.config.CurrentStore().Etcd3.Endpoints(); len(got) != 5 || !strings.HasSuffix(got[1], "10.0.0.5:2379") {
		t.Errorf("got the endpoints %q", got)
	}
}

func TestToken_CarriesListOfRepositories(t *testing.T) {
	first := newHost(t, func(*Options) {})
	writeFiles(t, first)
	saveSettings(t, first, `{"pgha": {"backup": {"pgbackrest": {"global": {"repo2-cipher-type": "aes-256-cbc"}, "repos": [
		{"name": "repo1", "volume": {"path": "/mnt/a"}}, {"name": "repo2", "volume": {"path": "/mnt/b"}}]}}}}`)
	p := mustPlanAgain(t, first, Options{})
	p.BackupOptions = parseBackupOptions("[global]\n# a comment\nrepo2-cipher-pass = a=b\nprocess-max=2\n")
	second, _ := load(t, Options{Token: printedToken(t, p), Config: DefaultConfig}, testMachine(t, "db2", "10.0.0.2", "15"))
	if len(second.backup.PgBackRest.Repos) != 2 || fmt.Sprint(second.BackupOptions) != "map[repo2-cipher-pass:a=b]" {
		t.Errorf("got %+v and %v", second.backup.PgBackRest, second.BackupOptions)
	}
}

func TestPoolerCertificate_FollowsRotationAndNames(t *testing.T) {
	p := newHost(t, func(o *Options) { o.Pooler = true })
	present, _ := p.poolerCertificate()
	writeTestFile(t, p.path("pooler/tls.pem"), present)
	for i, change := range []func(*host){
		func(*host) {},
		func(h *host) { h.Secrets = []string{newSecret()} },
		func(h *host) { h.PoolerNames = []string{"db1"} },
	} {
		h := *p.host
		change(&h)
		if got, err := h.poolerCertificate(); err != nil || (got == present) != (i == 0) {
			t.Errorf("change %d: kept = %t, error %v", i, got == present, err)
		}
	}
}

func TestCommit_RefusesAfterAnotherCommand(t *testing.T) {
	first := newHost(t, func(*Options) {})
	writeFiles(t, first)
	p := mustPlanAgain(t, first, Options{})
	if err := rotateFiles(p.configFile, tokenrotation.Request{Step: tokenrotation.Trust, Secret: newSecret()}); err != nil {
		t.Fatal(err)
	}
	if err := p.commit([]change{{apply: p.save}}, Console{}); err == nil {
		t.Error("init has undone a step of a rotation")
	}
}

// The test runs as root, as init does.
func TestFileChanges_RefusesDirectoryOfAnotherUser(t *testing.T) {
	p := newHost(t, func(*Options) {})
	link := file{path: p.path("pooler/tls.pem")}
	if err := errors.Join(file{path: p.configFile}.checkDirectory(), link.checkDirectory(),
		os.Symlink(t.TempDir(), filepath.Dir(link.path))); err != nil {
		t.Fatal(err)
	}
	if link.checkDirectory() == nil {
		t.Error("a link was accepted")
	}
	pgtest.Chown(t, p.path(""))
	if _, _, err := p.fileChanges(Console{}); err == nil || !strings.Contains(err.Error(), "other users than root can change") {
		t.Errorf("with a directory of postgres: %v", err)
	}
}

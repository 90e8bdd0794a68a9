package setup

import (
	"bytes"
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/command/hostdir"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/hostfile"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

func TestRepair_RestoresEachFileAndKeepsEdits(t *testing.T) {
	p := firstHost(t, func(o *Options) { o.VIP = "10.0.0.9" })
	p.VIPDevice, p.Former = "eth0", []string{hostfile.NewSecret()}
	writeFiles(t, p)
	files, err := hostdir.Files(p.host)
	if err != nil || len(files) < 8 {
		t.Fatalf("%d files, error %v", len(files), err)
	}
	for _, f := range files {
		if err := os.Remove(f.Path); err != nil {
			t.Fatal(err)
		}
		if n, _ := repair(t, p.ConfigFile, false); n != 1 || readTestFile(f.Path) != f.Text {
			t.Errorf("%s was deleted: %d changes", f.Path, n)
		}
		edited := f.Text + "mine: true\n"
		writeTestFile(t, f.Path, edited)
		n, warning := repair(t, p.ConfigFile, false)
		if n != 0 || !strings.Contains(warning, f.Path) || strings.Contains(warning, "+mine") ||
			strings.Contains(warning, "-mine") == f.Secret || strings.Contains(warning, p.Secrets[0]) {
			t.Errorf("%s was edited: %d changes, and the warning:\n%s", f.Path, n, warning)
		}
		if _, _, err := mustPlanAgain(t, p, Options{}).delta().fileChanges(); err == nil {
			t.Errorf("a run with flags would replace the edited %s", f.Path)
		}
		repair(t, p.ConfigFile, true)
		if f.Path == p.Path("cluster.secret") {
			if readTestFile(f.Path) != edited {
				t.Error("--force has replaced the secret")
			}
			writeTestFile(t, f.Path, f.Text)
			continue
		}
		if readTestFile(f.Path) != f.Text || readTestFile(f.Path+".edited") != edited {
			t.Errorf("--force did not replace %s, or kept no copy", f.Path)
		}
	}
	if n, warning := repair(t, p.ConfigFile, false); n != 0 || warning != "" {
		t.Errorf("a sound host has %d changes, and the warning %q", n, warning)
	}
}

func TestRepair_ReplacesFileOfAnotherVersion(t *testing.T) {
	p := firstHost(t, func(*Options) {})
	writeFiles(t, p)
	want := readTestFile(p.ConfigFile)
	writeTestFile(t, p.ConfigFile, "scope: main\n")
	p.Checksums[p.ConfigFile] = hostfile.Checksum("scope: main\n")
	if err := p.save(); err != nil {
		t.Fatal(err)
	}
	if _, warning := repair(t, p.ConfigFile, false); warning != "" || readTestFile(p.ConfigFile) != want {
		t.Errorf("the file was not replaced: %s", warning)
	}
}

func TestDifference_HidesPasswords(t *testing.T) {
	p := firstHost(t, func(*Options) {})
	writeTestFile(t, p.ConfigFile, "scope: main\n")
	updates, err := hostdir.Updates(p.host, []hostfile.File{{Path: p.ConfigFile, Text: string(configuration(t, p))}})
	if err != nil {
		t.Fatal(err)
	}
	text := updates[0].Difference()
	for _, secret := range []string{p.Password("superuser"), p.Password("restapi"), p.AppVerifier, p.AdminVerifier} {
		if strings.Contains(text, secret) || !strings.Contains(text, "+name:") {
			t.Fatalf("got:\n%s", text)
		}
	}
}

func TestReconfigure_CompletesInterruptedRunOnce(t *testing.T) {
	first := firstHost(t, func(*Options) {})
	if _, _, err := first.delta().fileChanges(); err != nil || first.save() != nil {
		t.Fatal(err)
	}
	files, _ := hostdir.Files(first.host)
	for _, want := range []int{len(files), 0} {
		p := mustPlanAgain(t, first, first.flags)
		if got := writeFiles(t, p); len(got) != want || p.Token() != first.Token() {
			t.Errorf("got %q, want %d files and the same token", got, want)
		}
	}
	_, err := again(t, first, Options{Token: hostfile.EncodeToken(hostfile.NewSecret(), first.Choices)})
	if err == nil || !strings.Contains(err.Error(), "another cluster") {
		t.Errorf("with a foreign token: %v", err)
	}
}

func TestReconfigure_AddsPoolerAndKeepsLocalFile(t *testing.T) {
	first := firstHost(t, func(*Options) {})
	writeFiles(t, first)
	pooled, local := Options{Choices: hostfile.Choices{Pooler: true}}, config.LocalFile(first.ConfigFile)
	writeTestFile(t, local, "tags: {nofailover: true}\npgha: {tls: {hosts: [db.example.com]}}\n")
	p := mustPlanAgain(t, first, pooled)
	if !p.config.Pgha.Poolers.OnMembers || !slices.Contains(p.PoolerNames, "db.example.com") {
		t.Errorf("poolers %+v, names %q", p.config.Pgha.Poolers, p.PoolerNames)
	}
	if c, err := config.LoadClient(first.ConfigFile, nil); err != nil || len(c.Pgha.TLS.Hosts) != 1 || c.Name != "db1" {
		t.Errorf("the agent does not merge both files: %v", err)
	}
	writeTestFile(t, local, "pgha:\n  poolers: {addresses: ['10.0.0.9:6432'], password: secret}\n")
	if _, err := again(t, first, pooled); err == nil || !strings.Contains(err.Error(), "other poolers") {
		t.Errorf("with other poolers: %v", err)
	}
}

func TestLoadConfig_RefusesFileOfAnotherUser(t *testing.T) {
	pgtest.NeedSystem(t)
	first := firstHost(t, func(*Options) {})
	writeFiles(t, first)
	local := config.LocalFile(first.ConfigFile)
	writeTestFile(t, local, "tags: {nofailover: true}\n")
	if _, err := hostdir.LoadConfig(first.host); err != nil {
		t.Fatal(err)
	}
	pgtest.Chown(t, local)
	if _, err := hostdir.LoadConfig(first.host); err == nil {
		t.Error("root has read a file of postgres")
	}
}

func TestMoveHost_ReplacesEveryUseOfTheAddress(t *testing.T) {
	first := firstHost(t, func(o *Options) { o.Pooler = true })
	if _, _, err := first.delta().fileChanges(); err != nil || first.save() != nil {
		t.Fatal(err)
	}
	p := mustPlanAgain(t, first, Options{Address: "10.0.0.21"})
	files, err := hostdir.Files(p.host)
	for _, f := range append(files, p.Document()) {
		if strings.Contains(f.Text, "10.0.0.1") || err != nil {
			t.Errorf("%s has the old address (%v):\n%s", f.Path, err, f.Text)
		}
	}
	pair, err := tls.X509KeyPair([]byte(files[0].Text), []byte(files[0].Text))
	if err != nil || pair.Leaf.VerifyHostname("10.0.0.21") != nil {
		t.Errorf("the poolers' certificate lacks the address: %v", err)
	}
	for address, want := range map[string]string{
		"10.0.0.2": "another host", "10.0.0.22": "not an address of this host", "127.0.0.1": "cannot connect",
	} {
		_, err := planStored(t, first.ConfigFile, Options{Address: address}, facts{machine: testMachine(t, "db1", "10.0.0.1")})
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", address, err, want)
		}
	}
}

func TestChanges_InterruptedMoveIsNoEdit(t *testing.T) {
	first := firstHost(t, func(*Options) {})
	writeFiles(t, first)
	changes, _, err := mustPlanAgain(t, first, Options{Address: "10.0.0.21"}).delta().fileChanges()
	for _, c := range changes { // the description is not saved
		err = errors.Join(err, c.apply(t.Context()))
	}
	if n, warning := repair(t, first.ConfigFile, true); err != nil || n != 0 || !strings.Contains(warning, "interrupted") {
		t.Errorf("a repair has %d changes, the warning %q and the error %v", n, warning, err)
	}
	writeFiles(t, mustPlanAgain(t, first, Options{Address: "10.0.0.22"}))
	if n, warning := repair(t, first.ConfigFile, false); n != 0 || warning != "" {
		t.Errorf("after the next move, a repair has %d changes and the warning %q", n, warning)
	}
}

func TestLocalFile_ReplacesSourceOfEarlierRestore(t *testing.T) {
	p := firstHost(t, func(o *Options) { o.Backup = "/mnt/backups" })
	p.flags.ToTime = "2026-01-05 14:30:00+01"
	restoreFrom(t, p, "")
	writeTestFile(t, config.LocalFile(p.ConfigFile), "bootstrap: {data_source: {cluster: main}}\n")
	c, err := hostdir.LoadConfig(p.host)
	if err != nil || c.Bootstrap.DataSource.ToTime+c.Bootstrap.DataSource.TakeOverAt != "" || len(c.Bootstrap.DCS) == 0 {
		t.Errorf("got %+v, %v", c, err)
	}
}

func TestReconfigure_TokenHasCurrentMembersAndSettings(t *testing.T) {
	first := firstHost(t, func(o *Options) { o.SynchronousMode = "quorum" })
	writeFiles(t, first)
	if bytes.Contains(configuration(t, first), []byte(hostfile.KeyOf(first.Secrets[0]))) {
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
	_, c, err := hostfile.ParseToken(printedToken(t, p))
	if err != nil || c.SynchronousMode != "on" || c.Backup != "/mnt/new" || fmt.Sprint(c.Hosts) != "[10.0.0.1 10.0.0.5 fd00::4]" {
		t.Errorf("got %+v, %v", c, err)
	}
	if got := first.config.CurrentStore().Etcd3.Endpoints(); len(got) != 5 || !strings.HasSuffix(got[1], "10.0.0.5:2379") {
		t.Errorf("got the endpoints %q", got)
	}
}

func TestToken_CarriesListOfRepositories(t *testing.T) {
	first := firstHost(t, func(*Options) {})
	writeFiles(t, first)
	saveSettings(t, first, `{"pgha": {"backup": {"pgbackrest": {"global": {"repo2-cipher-type": "aes-256-cbc"}, "repos": [
		{"name": "repo1", "volume": {"path": "/mnt/a"}}, {"name": "repo2", "volume": {"path": "/mnt/b"}}]}}}}`)
	p := mustPlanAgain(t, first, Options{})
	p.BackupOptions = parseBackupOptions("[global]\n# a comment\nrepo2-cipher-pass = a=b\nprocess-max=2\n")
	second, _ := load(t, Options{Token: printedToken(t, p), Config: hostfile.DefaultConfig}, testMachine(t, "db2", "10.0.0.2", "15"))
	if len(second.backup.PgBackRest.Repos) != 2 || fmt.Sprint(second.BackupOptions) != "map[repo2-cipher-pass:a=b]" {
		t.Errorf("got %+v and %v", second.backup.PgBackRest, second.BackupOptions)
	}
}

// The test runs as root, as init does.
func TestFileChanges_RefusesDirectoryOfAnotherUser(t *testing.T) {
	pgtest.NeedSystem(t)
	p := firstHost(t, func(*Options) {})
	link := p.PoolerCertificateFile()
	if err := errors.Join(hostdir.CheckDirectory(p.ConfigFile), hostdir.CheckDirectory(link),
		os.Symlink(t.TempDir(), filepath.Dir(link))); err != nil {
		t.Fatal(err)
	}
	if hostdir.CheckDirectory(link) == nil {
		t.Error("a link was accepted")
	}
	pgtest.Chown(t, p.Path(""))
	if _, _, err := p.delta().fileChanges(); err == nil || !strings.Contains(err.Error(), "other users than root can change") {
		t.Errorf("with a directory of postgres: %v", err)
	}
}

package setup

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/command/hostdir"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/hostfile"
)

// earlierHost returns the configuration file of a host with the files that init of e15594b0 has written.
func earlierHost(t *testing.T, kind string) string {
	t.Helper()
	dir := t.TempDir()
	paths, _ := filepath.Glob("testdata/e15594b0/" + kind + "/*")
	for _, path := range paths {
		writeTestFile(t, filepath.Join(dir, filepath.Base(path)), strings.ReplaceAll(readTestFile(path), "/etc/pgha", dir))
	}
	return filepath.Join(dir, "pgha.yml")
}

// convertAndRepair does what init does without flags.
func convertAndRepair(t *testing.T, configFile string) *hostfile.Host {
	t.Helper()
	if err := convertHost(configFile, io.Discard); err != nil {
		t.Fatal(err)
	}
	h, err := hostdir.Of(configFile).Load()
	if err != nil {
		t.Fatal(err)
	}
	_, output := repair(t, configFile, false)
	if strings.Contains(output, "Warning") || !hostfile.ByInit([]byte(readTestFile(configFile))) {
		t.Errorf("the files were not replaced: %s", output)
	}
	return h
}

func TestConvert_UneditedHostNeedsNoLocalFiles(t *testing.T) {
	secret, choices, err := hostfile.ParseToken(strings.TrimSpace(readTestFile("testdata/e15594b0/token")))
	if err != nil {
		t.Fatal(err)
	}
	for _, kind := range []string{"server", "witness"} {
		h := convertAndRepair(t, earlierHost(t, kind))
		if local, _ := filepath.Glob(h.Path("*.local.*")); len(local) > 0 {
			t.Errorf("%s: %s has:\n%s", kind, local[0], readTestFile(local[0]))
		}
		h.PGVersion = choices.PGVersion // it follows from the data
		if kind == "server" && h.Token() != hostfile.EncodeToken(secret, choices) || h.IsWitness() != (kind == "witness") {
			t.Errorf("%s: got %+v, want the choices %+v", kind, h, choices)
		}
	}
}

func TestConvert_KeepsEditsThroughAnInterruption(t *testing.T) {
	configFile := earlierHost(t, "server")
	old := strings.NewReplacer("member_hba: true", "member_hba: false", "username: pgha\n    password: ",
		"username: pgha\n    password: 0123 # was ").Replace(readTestFile(configFile)) + "tags: {nofailover: true}\n"
	writeTestFile(t, configFile, old)
	hostFile := filepath.Join(filepath.Dir(configFile), hostfile.Name)
	if err := convertHost(configFile, io.Discard); err != nil || os.Remove(hostFile) != nil { // its last step is undone
		t.Fatal(err)
	}
	convertAndRepair(t, configFile)
	c, err := config.Load(configFile, nil)
	if err != nil {
		t.Fatal(err)
	}
	if c.Pgha.MemberHBA || c.Tags["nofailover"] != true || c.RestAPI.Authentication.Password.Reveal() != "0123" {
		t.Errorf("an edit is lost; the local file has:\n%s", readTestFile(config.LocalFile(configFile)))
	}
	if readTestFile(configFile+keptSuffix) != old {
		t.Error("the old file was not kept")
	}
}

func TestConvert_RefusesASecretThatWasReplacedByHand(t *testing.T) {
	configFile := earlierHost(t, "server")
	dir := filepath.Dir(configFile)
	writeTestFile(t, dir+"/cluster.secret", "a secret of the operator\n"+readTestFile(dir+"/cluster.secret"))
	if err := convertHost(configFile, io.Discard); err == nil || !strings.Contains(err.Error(), "cluster.secret") {
		t.Errorf("got %v", err)
	}
	if entries, _ := os.ReadDir(dir); len(entries) != 3 {
		t.Errorf("the refusal has written files: %v", entries)
	}
}

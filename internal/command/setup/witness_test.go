package setup

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestWitness_NewCluster(t *testing.T) {
	o := defaults()
	o.Witness, o.Pooler, o.Config = true, true, filepath.Join(t.TempDir(), "pgha.yml")
	p, first := load(t, o, testMachine(t, "db1", "10.0.0.1", "15"))
	next := Options{Token: p.token.encode(p.Choices), Config: filepath.Join(t.TempDir(), "pgha.yml")}
	server, small := testMachine(t, "db2", "10.0.0.2", "15"), testMachine(t, "small", "10.0.0.3")
	second, _ := load(t, next, server)
	for _, p := range []*plan{p, second} {
		text := string(p.configuration())
		if !strings.Contains(text, "synchronous_mode: quorum") || strings.Contains(text, "strict") {
			t.Errorf("want quorum commit without strict mode:\n%s", text)
		}
		if text := p.connectionSteps() + p.poolerEnvironment(); strings.Contains(text, "10.0.0.3") {
			t.Errorf("clients are sent to the witness:\n%s", text)
		}
	}
	if !strings.Contains(p.nextSteps(), twoCopies) {
		t.Errorf("the guarantees are missing:\n%s", p.nextSteps())
	}
	if err := os.WriteFile(p.poolerEnvFile(), []byte(p.poolerEnvironment()), 0o600); err != nil {
		t.Fatal(err)
	}
	if p.Witness = false; p.plannedWitness() != "10.0.0.3" {
		t.Error("a later run before etcd has formed does not find the witness")
	}

	if next.isPlannedWitness(t.Context(), server) || !next.isPlannedWitness(t.Context(), small) {
		t.Fatal("the token selects the wrong witness")
	}
	w, err := witnessPlan(t.Context(), next, small)
	if err == nil {
		err = os.WriteFile(next.Config, []byte(w.witnessConfiguration()), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	c := witnessConfig(next.Config)
	if c == nil || c.Name != "small-witness" || !c.Pgha.Etcd.Enabled || len(c.Warnings) > 0 ||
		!slices.Equal(c.Pgha.Etcd.Seeds, first.Pgha.Etcd.Seeds) {
		t.Errorf("unexpected configuration:\n%s", w.witnessConfiguration())
	}
}

func TestWitness_BadInput(t *testing.T) {
	for want, change := range map[string]func(*Options){
		"needs exactly three hosts": func(o *Options) { o.Witness, o.Hosts = true, o.Hosts[:2] },
		"reserved for witnesses":    func(o *Options) { o.Name = "db1-witness" },
	} {
		o := defaults()
		change(&o)
		_, err := newPlan(t.Context(), o, testMachine(t, "db1", "10.0.0.1", "15"))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

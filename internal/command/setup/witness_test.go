package setup

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestWitness_NewCluster(t *testing.T) {
	o := defaults()
	o.Witness, o.Pooler, o.Config = true, true, filepath.Join(t.TempDir(), "pgha.yml")
	p, first := load(t, o, testMachine(t, "db1", "10.0.0.1", "15"))
	next := Options{Token: p.Token(), Config: filepath.Join(t.TempDir(), "pgha.yml")}
	server, small := testMachine(t, "db2", "10.0.0.2", "15"), testMachine(t, "small", "10.0.0.3")
	second, _ := load(t, next, server)
	for _, p := range []*planned{p, second} {
		text := string(configuration(t, p))
		if !strings.Contains(text, "synchronous_mode: quorum") || !strings.Contains(text, "servers: 2") {
			t.Errorf("want quorum commit without strict mode:\n%s", text)
		}
		environment, _ := p.Render("pooler.env")
		if text := p.report().connectionSteps() + environment; strings.Contains(text, "10.0.0.3") {
			t.Errorf("clients are sent to the witness:\n%s", text)
		}
	}
	if !strings.Contains(p.report().nextSteps(t.Context()), twoCopies) {
		t.Errorf("the guarantees are missing:\n%s", p.report().nextSteps(t.Context()))
	}
	w, err := planNew(t, next, small)
	if err != nil {
		t.Fatal(err)
	}
	writeFiles(t, w)
	if c := mustPlanAgain(t, w, next).config; c.Name != "small-witness" || !c.Pgha.Etcd.Enabled || len(c.Warnings) > 0 ||
		!slices.Equal(c.Pgha.Etcd.Seeds, first.Pgha.Etcd.Seeds) || len(w.Units()) != 1 {
		t.Errorf("unexpected units %q, or configuration:\n%s", w.Units(), configuration(t, w))
	}
}

func TestWitness_BadInput(t *testing.T) {
	for want, change := range map[string]func(*Options){
		"needs exactly three hosts": func(o *Options) { o.Witness, o.Hosts = true, o.Hosts[:2] },
		"reserved for witnesses":    func(o *Options) { o.Name = "db1-witness" },
	} {
		o := defaults()
		change(&o)
		_, err := planNew(t, o, testMachine(t, "db1", "10.0.0.1", "15"))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

// Package samples provides the data that released versions of pgha have stored, so that tests can open it with the
// current code. testdata/README.md describes the samples and how they were made.
package samples

import (
	"bytes"
	"cmp"
	"embed"
	"encoding/json"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/storekey"
)

//go:embed testdata
var testdata embed.FS

// format1 is the release whose samples need a migration.
const format1 = "e15594b0"

// Place is where a sample was stored.
type Place string

// The places. Each is a file whose lines have a name, a space and a value.
const (
	Store      Place = "store.txt"      // keys in the consensus store
	State      Place = "state.txt"      // files in the state directory or the data directory
	Backup     Place = "backup.txt"     // what describes backups and dumps
	Kubernetes Place = "kubernetes.txt" // annotations, and the copies of Secrets
	Fencer     Place = "fencer.txt"     // messages between an agent and its fencer
)

// Sample is one stored value.
type Sample struct {
	// Release is the name of the directory in testdata.
	Release string
	Name    string
	Data    []byte
}

// Releases returns the names of the directories in testdata.
func Releases() (names []string) {
	entries, _ := testdata.ReadDir("testdata") // it is embedded
	for _, e := range entries {
		if e.IsDir() {
			names = append(names, e.Name())
		}
	}
	return names
}

// All returns the samples of all releases in a place.
func (p Place) All() (all []Sample) {
	for _, release := range Releases() {
		text, _ := testdata.ReadFile(path.Join("testdata", release, string(p))) // a release may have none
		for line := range strings.Lines(string(text)) {
			if name, value, ok := strings.Cut(strings.TrimSuffix(line, "\n"), " "); ok && name != "#" {
				all = append(all, Sample{release, name, []byte(value)})
			}
		}
	}
	return all
}

// Each runs test for each sample of a name, and fails if there is none. A name that ends with / or - is a prefix.
func (p Place) Each(t *testing.T, name string, test func(t *testing.T, s Sample)) {
	t.Helper()
	found, isPrefix := false, strings.HasSuffix(name, "/") || strings.HasSuffix(name, "-")
	for _, s := range p.All() {
		if s.Name == name || isPrefix && strings.HasPrefix(s.Name, name) {
			found = true
			t.Run(s.Release+" "+s.Name, func(t *testing.T) { test(t, s) })
		}
	}
	if !found {
		t.Errorf("%s has no sample of %s", p, name)
	}
}

// JSON checks the samples of a name for which the product decodes JSON into a T.
func JSON[T any](t *testing.T, p Place, name string) {
	t.Helper()
	p.Each(t, name, func(t *testing.T, s Sample) { Decode[T](t, s.Data) })
}

// Decode returns data as a T, and checks that nothing is lost.
func Decode[T any](t *testing.T, data []byte) (value T) {
	t.Helper()
	if err := json.Unmarshal(data, &value); err != nil {
		t.Fatalf("could not decode %s: %v", data, err)
	}
	CheckWhole(t, data, value)
	return value
}

// Key checks the samples of a key. See Sample.Check for dropped.
func Key[T any](t *testing.T, key storekey.Key[T], dropped ...string) {
	t.Helper()
	Store.Each(t, string(key), func(t *testing.T, s Sample) {
		value, ok := key.In(s.Snapshot())
		if !ok {
			t.Fatalf("could not decode %s", s.Data)
		}
		s.Check(t, value, dropped...)
	})
}

// Operations checks the parameters, the checkpoint and the result in the records of one kind of operation. See
// Sample.Check for dropped.
func Operations[Params, Checkpoint, Result any](t *testing.T, kind string, dropped ...string) {
	t.Helper()
	found := false
	Store.Each(t, dcs.PrefixOperation, func(t *testing.T, s Sample) {
		var head struct{ Kind string }
		if json.Unmarshal(s.Data, &head) != nil || head.Kind != kind {
			return
		}
		found = true
		var fields map[string]json.RawMessage
		_ = json.Unmarshal(s.Data, &fields) // it is an object
		for name, into := range map[string]any{"params": new(Params), "checkpoint": new(Checkpoint), "result": new(Result)} {
			s.Data = []byte(cmp.Or(string(fields[name]), "null"))
			if err := json.Unmarshal(s.Data, into); err != nil {
				t.Errorf("could not decode the %s: %v", name, err)
			}
			s.Check(t, into, dropped...)
		}
	})
	if !found {
		t.Errorf("%s has no operation of the kind %s", Store, kind)
	}
}

// Check checks that opened has the whole sample. dropped names the fields that a migration of format 1 removes. If there
// are any, a sample of that format is checked with CheckMoved.
func (s Sample) Check(t *testing.T, opened any, dropped ...string) {
	t.Helper()
	if s.Release == format1 && len(dropped) > 0 {
		CheckMoved(t, s.Data, opened, dropped...)
	} else {
		CheckWhole(t, s.Data, opened)
	}
}

// KV returns the sample as a key.
func (s Sample) KV() dcs.KV { return dcs.KV{Key: s.Name, Value: s.Data, ModRevision: 1} }

// Snapshot returns a store that has only the sample.
func (s Sample) Snapshot() dcs.Snapshot { return dcs.Snapshot{Revision: 1, KVs: []dcs.KV{s.KV()}} }

// Dir returns a new directory that has only the sample, as a file.
func (s Sample) Dir(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, s.Name), s.Data, 0o600); err != nil {
		t.Fatal(err)
	}
	return dir
}

// Hosts runs test for each host that init has set up. files holds its /etc/pgha, and the token in the file "token".
func Hosts(t *testing.T, test func(t *testing.T, files fs.FS)) {
	t.Helper()
	dirs, err := fs.Glob(testdata, "testdata/*/hosts/*")
	if err != nil || len(dirs) == 0 {
		t.Fatal("no hosts", err)
	}
	for _, dir := range dirs {
		files, _ := fs.Sub(testdata, dir) // the name is valid
		t.Run(strings.TrimPrefix(dir, "testdata/"), func(t *testing.T) { test(t, files) })
	}
}

// CheckWhole checks that the JSON form of opened has every value of the JSON text stored, at the same path.
func CheckWhole(t *testing.T, stored []byte, opened any) {
	t.Helper()
	text, err := json.Marshal(opened)
	if err != nil {
		t.Fatal(err)
	}
	for _, l := range lost("", parse(t, stored), parse(t, text)) {
		t.Errorf("%s was stored as %v, but is opened as %v", l.path, l.stored, l.opened)
	}
}

// CheckMoved is CheckWhole for a migration that moves or renames fields: each value may be at any path of opened. The
// fields in dropped are exempt.
func CheckMoved(t *testing.T, stored []byte, opened any, dropped ...string) {
	t.Helper()
	text, err := json.Marshal(opened)
	if err != nil {
		t.Fatal(err)
	}
	// Compared with nothing, every value that is not zero is lost.
	present := map[any]int{}
	for _, l := range lost("", parse(t, text), nil) {
		present[l.stored]++
	}
	for _, l := range lost("", parse(t, stored), nil) {
		if slices.Contains(dropped, l.path[strings.LastIndexByte(l.path, '.')+1:]) {
			continue
		}
		if present[l.stored]--; present[l.stored] < 0 {
			t.Errorf("%s was stored as %v, which is missing in %s", l.path, l.stored, text)
		}
	}
}

func parse(t *testing.T, text []byte) (value any) {
	t.Helper()
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	if err := decoder.Decode(&value); err != nil {
		t.Fatalf("could not parse %s: %v", text, err)
	}
	return value
}

type loss struct {
	path           string
	stored, opened any
}

// lost returns the values of stored that opened lacks. A zero value may be omitted.
func lost(at string, stored, opened any) (losses []loss) {
	switch stored := stored.(type) {
	case map[string]any:
		fields, _ := opened.(map[string]any)
		for _, name := range slices.Sorted(maps.Keys(stored)) {
			losses = append(losses, lost(at+"."+name, stored[name], fields[name])...)
		}
		return losses
	case []any:
		items, _ := opened.([]any)
		items = append(items, make([]any, len(stored))...)
		for i, item := range stored {
			losses = append(losses, lost(fmt.Sprintf("%s[%d]", at, i), item, items[i])...)
		}
		return losses
	}
	zeros := []any{false, "", json.Number("0"), "0001-01-01T00:00:00Z"}
	if stored == nil || stored == opened || opened == nil && slices.Contains(zeros, stored) {
		return nil
	}
	return []loss{{at, stored, opened}}
}

package model

import (
	"os"
	"path/filepath"
	"testing"
)

// This test compares the counterexamples of several seeded bugs with golden files. Set PGHA_MODEL_UPDATE=1 to
// regenerate them.
func TestCounterexample_MatchesGolden(t *testing.T) {
	files := map[string]string{
		"B1 votes not compared":                  "votes-not-compared.txt",
		"B2 unfrozen by an agent restart":        "unfrozen-by-restart.txt",
		"B6 acquired on the deletion":            "acquired-on-deletion.txt",
		"B13 written setting considered applied": "written-considered-applied.txt",
		"B21 thawed by an unknown outcome":       "thawed-by-unknown-outcome.txt",
		"token adopted without a new revision":   "token-without-new-revision.txt",
	}
	matched := 0
	for _, c := range bugCases() {
		file, ok := files[c.name]
		if !ok {
			continue
		}
		matched++
		t.Run(file, func(t *testing.T) {
			c.cfg.Bug, c.cfg.MaxStates = c.bug, 400_000
			got := Explore(c.cfg).Counterexample()
			path := filepath.Join("testdata", file)
			if os.Getenv("PGHA_MODEL_UPDATE") != "" {
				if err := os.WriteFile(path, []byte(got), 0o600); err != nil {
					t.Fatal(err)
				}
			}
			want, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			if got != string(want) {
				t.Errorf("the counterexample differs from the golden file:\n%s", got)
			}
		})
	}
	if matched != len(files) {
		t.Errorf("%d of %d golden files match no bug", len(files)-matched, len(files))
	}
}

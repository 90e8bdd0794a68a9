package model

import (
	"fmt"
	"os"
	"testing"
)

// This test explores each configuration up to PGHA_MODEL_STATES states. If PGHA_MODEL_TABLE is set, it appends a table
// row for each configuration to that file.
func TestConfigs_KeepInvariants(t *testing.T) {
	for _, c := range Configs() {
		t.Run(c.Name, func(t *testing.T) {
			c.MaxStates = maxStates(t, 5_000)
			r := Explore(c)
			t.Log(r.String())
			if r.Violation != violNone {
				t.Fatal(r.Counterexample())
			}
			if path := os.Getenv("PGHA_MODEL_TABLE"); path != "" {
				f, err := os.OpenFile(path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
				if err != nil {
					t.Fatal(err)
				}
				defer f.Close()
				if _, err := fmt.Fprintln(f, r.Row()); err != nil {
					t.Fatal(err)
				}
			}
		})
	}
}

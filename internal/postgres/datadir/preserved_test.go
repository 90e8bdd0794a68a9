package datadir

import (
	"os"
	"path/filepath"
	"testing"

	"go.uber.org/zap"
)

func TestListPreserved_Redundant(t *testing.T) {
	const stamp = "20260101T000000.000Z-"
	for _, tt := range []struct {
		reason, manifest string
		want             bool
	}{
		{"replaced", `{"directory": "` + stamp + `replaced", "redundant": true}`, true},
		{"nothing-lost", `{"directory": "` + stamp + `nothing-lost", "redundant": false}`, false},
		// Without a valid manifest, the name decides.
		{"replaced", `{"directory": "` + stamp + `nothing-lost", "redundant": true}`, false},
		{"nothing-lost", `{"directory": "` + stamp + `replaced", "redundant": false}`, true},
		{"nothing-lost", `{"directory": `, true},
		{"nothing-lost", "", true},
		{"rewound-wal-1-0-3000000-0", "", true},
		{"replaced", "", false},
		{"rewound-wal-1-0-3000000-500", "", false},
		{"rewound-wal-1-0-3000000-0-4000000", "", false},
		{"rewound-wal-1-0-3000000-1-0", "", false},
	} {
		state := t.TempDir()
		path := filepath.Join(state, "preserved", stamp+tt.reason)
		err := os.MkdirAll(path, 0o700)
		if err == nil && tt.manifest != "" {
			err = os.WriteFile(filepath.Join(path, manifestFile), []byte(tt.manifest), 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
		got, err := New(t.TempDir(), state, nil, zap.NewNop()).ListPreserved()
		if err != nil || len(got) != 1 || got[0].Redundant != tt.want {
			t.Errorf("%s with the manifest %q: got %+v, %v", tt.reason, tt.manifest, got, err)
		}
	}
}

// Data that an operator has put back may have new commits, although it still has the old manifest.
func TestPreserve_ReplacesTheManifestOfRestoredData(t *testing.T) {
	n := newFixture(t)
	n.makeCluster()
	for _, reason := range []string{ReasonRedundant, "replaced"} {
		path, err := n.Preserve(reason)
		n.must(err)
		_, err = os.Stat(filepath.Join(path, manifestFile))
		if redundant := isRedundant(path); err != nil || redundant != (reason == ReasonRedundant) {
			t.Errorf("%s: redundant = %t, %v", reason, redundant, err)
		}
		n.must(os.Rename(path, n.Path()))
	}
}

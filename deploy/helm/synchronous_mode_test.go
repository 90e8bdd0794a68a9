package helm_test

import (
	"encoding/json"
	"testing"

	"github.com/pgha/pgha/internal/config"
)

func TestSynchronousMode_DefaultAppliesOnlyToNewClusters(t *testing.T) {
	t.Parallel()
	const (
		off  = "synchronousMode: 'off'" // what the chart used to declare by default
		none = "no upgrade"
	)
	for _, tt := range []struct {
		installed, upgraded string
		quorum              bool
	}{
		{"", none, true},
		{"{replicas: 2, instances: [{name: west}]}", none, true},
		{"replicas: 2", none, false},
		{off, none, false},
		{"synchronousMode: false", none, false},
		{off, "", false},
		{"replicas: 2", "", false},
		{"", "replicas: 2", true},
		{"", off, false},
		{off, "synchronousMode: quorum", true},
	} {
		text, err := memberConfig(t, tt.installed).InitialDynamic()
		if err == nil && tt.upgraded != none {
			text, _, err = config.Declare(text, memberConfig(t, tt.upgraded).Pgha.Declared)
		}
		var document map[string]any
		if err == nil {
			err = json.Unmarshal(text, &document)
		}
		if err != nil {
			t.Fatal(err)
		}
		if mode := document["synchronous_mode"]; (mode == "quorum") != tt.quorum {
			t.Errorf("installed with {%s}, upgraded with {%s}: synchronous_mode is %v", tt.installed, tt.upgraded, mode)
		}
	}
}

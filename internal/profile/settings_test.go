package profile_test

import (
	"encoding/json"
	"testing"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/profile"
)

func TestSettings_AreAcceptedWithoutRemarks(t *testing.T) {
	tuned := profile.Settings()
	config.MergePatch(tuned, profile.Tuning())
	for _, settings := range []map[string]any{profile.Settings(), tuned} {
		text, err := json.Marshal(settings)
		if err != nil {
			t.Fatal(err)
		}
		_, remarks, err := config.ParseDynamic(text)
		if err != nil || len(remarks) > 0 {
			t.Errorf("%s: %v %v", text, err, remarks)
		}
		for _, p := range append(config.Ineffective(text), unknownParameters(text)...) {
			t.Error(p)
		}
	}
}

func unknownParameters(settings []byte) (found config.Problems) {
	for _, p := range config.ChangedParameters(nil, settings) {
		if !p.Known() {
			found = append(found, config.Problem{Path: p.Path, Want: "not a PostgreSQL parameter"})
		}
	}
	return found
}

package jsondoc

import (
	"encoding/json"
	"testing"

	"github.com/pgha/pgha/internal/base/safetext"
)

// FuzzParse checks that Parse accepts exactly the valid JSON texts within the depth limit.
func FuzzParse(f *testing.F) {
	for _, text := range []string{`{"ttl":30}`, `{"ttl":30}}`, `{"ttl":30}]`, `{} {}`, `{},`, "1 \n", `1e400`, ``} {
		f.Add([]byte(text))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		valid := json.Valid(data) && !safetext.TooDeep(data, safetext.MaxStoredDepth)
		if _, err := Parse(data); (err == nil) != valid {
			t.Errorf("%q: valid is %t, but got %v", data, valid, err)
		}
	})
}

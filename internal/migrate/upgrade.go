package migrate

import (
	"encoding/json"

	"github.com/pgha/pgha/internal/base/problem"
)

// UpgradeFindings returns the JSON list of the findings of a major upgrade in the current format. Format 1 has a message
// and the flag blocking in place of a summary and a severity. Any other value is returned unchanged.
func UpgradeFindings(value []byte) []byte {
	var findings []map[string]json.RawMessage
	if json.Unmarshal(value, &findings) != nil || len(findings) == 0 || findings[0]["blocking"] == nil {
		return value
	}
	for _, f := range findings {
		if f == nil {
			return value
		}
		severity := problem.Warning
		if string(f["blocking"]) == "true" {
			severity = problem.Critical
		}
		delete(f, "blocking")
		rename(f, map[string]string{"message": "summary"})
		f["code"], f["severity"] = encode("upgrade"), encode(severity)
	}
	return encode(findings)
}

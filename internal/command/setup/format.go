package setup

import (
	"encoding/json"

	"github.com/pgha/pgha/internal/base/storedformat"
)

// checkFormat refuses host.json or the payload of a token if this version cannot read its format. It must precede any
// other check, because a newer format would look damaged, and the remedy for damage is to overwrite the file.
func checkFormat(what string, text []byte) error {
	var head struct {
		Format storedformat.Number `json:"format"`
	}
	_ = json.Unmarshal(text, &head) // the caller reports invalid JSON
	return head.Format.Check(what)
}

package hostfile

import (
	"bytes"
	"encoding/json"

	"github.com/pgha/pgha/internal/base/storedformat"
)

// Name is the name of the file, beside the configuration file, that stores a Host.
const Name = "host.json"

// Document returns host.json. The agent reads it, and may read each of its secrets elsewhere too.
func (h *Host) Document() File {
	text, _ := json.MarshalIndent(h, "", "  ") //nolint:errchkjson // its raw messages have been parsed or encoded
	return File{Path: h.Path(Name), Text: string(text) + "\n", Group: "postgres"}
}

// Decode returns the host in text, which is the content of the file path, without validating it. The error is a
// *storedformat.Error if this version cannot read the format.
func Decode(path string, text []byte) (*Host, error) {
	if err := checkFormat(path, text); err != nil {
		return nil, err
	}
	h := new(Host)
	if err := json.Unmarshal(text, h); err != nil {
		return nil, err
	}
	return h, nil
}

// CheckKnownFields returns an error if text has a field that Host lacks, and that the next write would drop.
func CheckKnownFields(text []byte) error { return decodeStrictly(text, new(Host)) }

// decodeStrictly refuses unknown fields.
func decodeStrictly(text []byte, into any) error {
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.DisallowUnknownFields()
	return decoder.Decode(into)
}

// checkFormat refuses host.json or the payload of a token if this version cannot read its format. It must precede any
// other check, because a newer format would look damaged, and the remedy for damage is to overwrite the file.
func checkFormat(what string, text []byte) error {
	var head struct {
		Format storedformat.Number `json:"format"`
	}
	_ = json.Unmarshal(text, &head) // the caller reports invalid JSON
	return head.Format.Check(what)
}

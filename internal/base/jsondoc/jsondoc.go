// Package jsondoc reads the untyped JSON values of the consensus store. All readers of a key must agree on whether its
// value is valid: otherwise one refuses a value that another sees no reason to repair.
package jsondoc

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"github.com/pgha/pgha/internal/base/safetext"
)

// Parse returns the only JSON value in data. Numbers keep their text, as json.Number.
func Parse(data []byte) (any, error) {
	if safetext.TooDeep(data, safetext.MaxStoredDepth) {
		return nil, fmt.Errorf("nested more than %d levels deep", safetext.MaxStoredDepth)
	}
	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.UseNumber()
	var value any
	if err := decoder.Decode(&value); err != nil {
		return nil, fmt.Errorf("not valid JSON: %w", err)
	}
	end := decoder.InputOffset()
	if _, err := decoder.Token(); !errors.Is(err, io.EOF) {
		return nil, fmt.Errorf("not valid JSON: more than one JSON value, or other text after byte %d", end)
	}
	return value, nil
}

// Object is like Parse, but requires an object.
func Object(data []byte) (map[string]any, error) {
	value, err := Parse(data)
	object, ok := value.(map[string]any)
	if err == nil && !ok {
		err = errors.New("expected a JSON object")
	}
	return object, err
}

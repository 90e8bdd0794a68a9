package config

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/pgha/pgha/internal/base/safetext"
)

// decodeObject reads exactly one JSON object. Numbers keep their text.
func decodeObject(data []byte) (map[string]any, error) {
	if safetext.TooDeep(data, maxDepth) {
		return nil, fmt.Errorf("nested more than %d levels deep", maxDepth)
	}
	dec := json.NewDecoder(bytes.NewReader(data))
	dec.UseNumber()
	var v any
	if err := dec.Decode(&v); err != nil {
		return nil, fmt.Errorf("not valid JSON: %w", err)
	}
	if _, err := dec.Token(); !errors.Is(err, io.EOF) {
		return nil, errors.New("not valid JSON: more than one JSON value")
	}
	m, ok := v.(map[string]any)
	if !ok {
		return nil, errors.New("expected a JSON object")
	}
	return m, nil
}

// encodeJSON writes compact JSON with sorted keys. Unlike json.Marshal it does not escape <, > and &, which are common
// in commands that operators read.
func encodeJSON(v any) ([]byte, error) {
	var buf bytes.Buffer
	enc := json.NewEncoder(&buf)
	enc.SetEscapeHTML(false)
	if err := enc.Encode(v); err != nil {
		return nil, err
	}
	return bytes.TrimRight(buf.Bytes(), "\n"), nil
}

// fromAny converts plain Go values to nodes. Map keys are sorted, so that warnings have a stable order.
func fromAny(v any) *node {
	switch v := v.(type) {
	case nil:
		return &node{}
	case map[string]any:
		m := newMap("")
		for _, key := range sortedKeys(v) {
			m.set(key, fromAny(v[key]))
		}
		return m
	case []any:
		list := &node{kind: listNode}
		for _, item := range v {
			list.items = append(list.items, fromAny(item))
		}
		return list
	case bool:
		return &node{kind: scalarNode, scalar: boolScalar, text: textOf(v)}
	case json.Number:
		kind := intScalar
		if strings.ContainsAny(v.String(), ".eE") {
			kind = floatScalar
		}
		return &node{kind: scalarNode, scalar: kind, text: v.String()}
	case float64:
		return &node{kind: scalarNode, scalar: floatScalar, text: textOf(v)}
	case int, int64:
		return &node{kind: scalarNode, scalar: intScalar, text: textOf(v)}
	default:
		return newText(textOf(v), "")
	}
}

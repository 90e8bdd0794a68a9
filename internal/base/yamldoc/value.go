package yamldoc

import (
	"encoding/json"
	"errors"
	"math"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"
)

// Value converts a node of a Document to values that JSON can represent: nil, bool, the results of Number, string,
// []any and map[string]any.
func Value(n *yaml.Node) any {
	switch {
	case n.Kind == yaml.MappingNode:
		mapping := make(map[string]any, len(n.Content)/2)
		for pair := range slices.Chunk(n.Content, 2) {
			mapping[pair[0].Value] = Value(pair[1])
		}
		return mapping
	case n.Kind == yaml.SequenceNode:
		list := make([]any, len(n.Content))
		for i, item := range n.Content {
			list[i] = Value(item)
		}
		return list
	case n.Tag == Null:
		return nil
	case n.Tag == Bool:
		value, _ := parseBool(n.Value)
		return value
	case n.Tag == Int, n.Tag == Float:
		return Number(n.Value)
	default:
		return n.Value
	}
}

// Number returns the value of a scalar with the tag Int or Float: an int64 or a float64, a json.Number if the whole
// part has too many digits for an int64, or else the text, as for .inf.
func Number(text string) any {
	digits := strings.ReplaceAll(text, "_", "")
	whole, err := strconv.ParseInt(digits, 0, 64)
	switch tooLong := errors.Is(err, strconv.ErrRange); {
	case err == nil:
		return whole
	case tooLong && json.Valid([]byte(digits)):
		return json.Number(digits)
	case tooLong:
		return text
	}
	f, err := strconv.ParseFloat(digits, 64)
	switch {
	case err != nil || math.IsInf(f, 0) || math.IsNaN(f):
		return text
	case f == 0:
		return 0.0 // JSON would have -0, which is read as 0
	default:
		return f
	}
}

// parseBool reads the booleans of Patroni's parser, which are those of YAML 1.1 without y and n.
func parseBool(text string) (value, ok bool) {
	switch text {
	case "true", "True", "TRUE", "on", "On", "ON", "yes", "Yes", "YES":
		return true, true
	case "false", "False", "FALSE", "off", "Off", "OFF", "no", "No", "NO":
		return false, true
	default:
		return false, false
	}
}

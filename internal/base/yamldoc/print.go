package yamldoc

import (
	"bytes"
	"encoding/json"
	"fmt"
	"regexp"

	"go.yaml.in/yaml/v3"
)

// needsQuotes matches the strings that the library would not quote, although they then change: the booleans and the
// other special words of YAML 1.1, its numbers in base 60, and text whose line breaks a block does not preserve.
var needsQuotes = regexp.MustCompile(`^(?:(?i:y|n|yes|no|on|off)|=|<<|[-+]?\d[\d_]*(?::[0-5]?\d)+(?:\.[\d_]*)?)$|` +
	`^\s(?s:.*)\n|^\n|[\x{85}\x{2028}\x{2029}\x{feff}]`)

// String returns a node that is read as text, by this package and by Patroni.
func String(text string) *yaml.Node {
	n := &yaml.Node{}
	n.SetString(text)
	if needsQuotes.MatchString(text) {
		n.Style = yaml.DoubleQuotedStyle
	}
	return n
}

// Plain returns a node that is printed without quotes, for a number, a boolean or null.
func Plain(text string) *yaml.Node {
	return &yaml.Node{Kind: yaml.ScalarNode, Value: text}
}

// FromJSON converts a JSON value to a node, and keeps the order of its keys and the text of its numbers. A YAML parser
// could not do that: it refuses or changes some characters that JSON allows in a string.
func FromJSON(text []byte) (*yaml.Node, error) {
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	return fromTokens(decoder)
}

func fromTokens(decoder *json.Decoder) (*yaml.Node, error) {
	token, err := decoder.Token()
	switch token := token.(type) {
	case nil:
		return Plain("null"), err
	case string:
		return String(token), nil
	case json.Delim:
		n := &yaml.Node{Kind: yaml.SequenceNode}
		if token == '{' {
			n.Kind = yaml.MappingNode
		}
		for decoder.More() {
			child, err := fromTokens(decoder)
			if err != nil {
				return nil, err
			}
			n.Content = append(n.Content, child)
		}
		_, err = decoder.Token()
		return n, err
	default:
		return Plain(fmt.Sprint(token)), nil
	}
}

package migrate

import "encoding/json"

// TokenChoices returns the JSON payload of a token with the current field names. Format 1 had names of one letter. Any
// other payload is returned unchanged.
func TokenChoices(payload []byte) []byte {
	var choices map[string]json.RawMessage
	if json.Unmarshal(payload, &choices) != nil || choices["h"] == nil {
		return payload
	}
	rename(choices, map[string]string{
		"a": "app", "b": "backup", "c": "cluster", "d": "dns_name", "e": "backup_options", "f": "former", "h": "hosts",
		"i": "vip", "n": "needs", "o": "pooler", "p": "port", "s": "mode", "v": "version", "w": "witness", "y": "adopted",
	})
	var needs map[string]json.RawMessage
	if json.Unmarshal(choices["needs"], &needs) == nil {
		rename(needs, map[string]string{"c": "locales", "l": "libraries", "t": "tablespaces"})
		choices["needs"] = encode(needs)
	}
	return encode(choices)
}

func rename(object map[string]json.RawMessage, names map[string]string) {
	for old, name := range names {
		if value, ok := object[old]; ok {
			object[name] = value
			delete(object, old)
		}
	}
}

// encode returns the JSON form of a value that was decoded from JSON or YAML, and therefore has one.
func encode(value any) []byte {
	text, _ := json.Marshal(value) //nolint:errchkjson // see above
	return text
}

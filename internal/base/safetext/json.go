package safetext

// Limits on the nesting of JSON. Indented output grows with the square of the depth. Each limit leaves room to embed
// what the previous one accepts: a request or a configuration file in a stored value, and that in a response.
const (
	MaxRequestDepth  = 32
	MaxStoredDepth   = 80
	MaxResponseDepth = 96
)

// TooDeep reports whether arrays and objects in data are nested more than limit levels deep. It does not validate data.
func TooDeep(data []byte, limit int) bool {
	depth, inString := 0, false
	for i := 0; i < len(data); i++ {
		switch c := data[i]; {
		case inString && c == '\\':
			i++
		case c == '"':
			inString = !inString
		case inString:
		case c == '[' || c == '{':
			depth++
			if depth > limit {
				return true
			}
		case c == ']' || c == '}':
			depth--
		}
	}
	return false
}

package wal

import "strings"

const (
	rmgrTablespace   = 5
	tablespaceCreate = 0x00

	// maxTablespaceRecord is above the size of a record with a path of MAXPGPATH bytes.
	maxTablespaceRecord = 2048
)

// tablespaceLocation returns the path in the body of a record that creates a tablespace, or "" if it is malformed. The
// body has optional headers, the header of the main data, the tablespace's OID and the path.
func tablespaceLocation(body []byte) string {
	const (
		topLevelXID, origin, longData, shortData = 252, 253, 254, 255
		oidSize                                  = 4
	)
	for at := 0; at < len(body); {
		switch body[at] {
		case topLevelXID:
			at += 5
			continue
		case origin:
			at += 3
			continue
		case longData:
			at += 5
		case shortData:
			at += 2
		default:
			return ""
		}
		path, _, _ := strings.Cut(string(body[min(at+oidSize, len(body)):]), "\x00")
		return path
	}
	return ""
}

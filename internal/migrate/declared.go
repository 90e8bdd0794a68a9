package migrate

import (
	"bytes"

	"github.com/pgha/pgha/internal/base/jsondoc"
	"github.com/pgha/pgha/internal/base/yamldoc"
)

// HasSettings reports whether a declaration file has the section settings, which format 1 added to pgha.declared.
func HasSettings(declaration []byte) bool {
	doc, err := yamldoc.Parse(declaration)
	return err == nil && lookup(doc.Root, "settings") != nil
}

// DeclaredSettings returns /config with only those settings recorded as declared that pgha.declared has, or false if
// that is so already. The others came from the section settings. They stay in effect as ordinary settings, whereas
// config.Declare would remove them once that section is gone.
func DeclaredSettings(config []byte, declared map[string]any) (_ []byte, changed bool) {
	doc, err := jsondoc.Object(config)
	if err != nil {
		return nil, false
	}
	section, _ := doc["pgha"].(map[string]any)
	record, _ := section["declared"].(map[string]any)
	before := encode(record)
	// The record tells a standby cluster that was promoted from one that is to be demoted.
	standby, isRecorded := record["standby_cluster"]
	keepOnly(record, declared)
	if isRecorded {
		record["standby_cluster"] = standby
	}
	if bytes.Equal(before, encode(record)) {
		return nil, false
	}
	return encode(doc), true
}

// keepOnly deletes the settings that declared lacks.
func keepOnly(record, declared map[string]any) {
	for key, value := range record {
		given, stays := declared[key]
		inner, isSection := value.(map[string]any)
		if section, ok := given.(map[string]any); ok && isSection {
			keepOnly(inner, section)
		} else if !stays {
			delete(record, key)
		}
	}
}

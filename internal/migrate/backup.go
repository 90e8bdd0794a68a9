package migrate

import "encoding/json"

// BackupState returns the value of the key pgha/backup in the current format. Format 1 has two maps in place of repos,
// without the locations. It is converted on each read, because the first listing of an upgraded leader must already
// notice a repository that lacks the last backup.
func BackupState(value []byte) []byte {
	var state map[string]json.RawMessage
	if json.Unmarshal(value, &state) != nil || state["last_full"] == nil {
		return value
	}
	repos := map[string]map[string]json.RawMessage{}
	for _, field := range []string{"last_full", "window_start"} {
		var times map[string]json.RawMessage
		_ = json.Unmarshal(state[field], &times) // the next listing replaces what is missing
		for name, t := range times {
			if repos[name] == nil {
				repos[name] = map[string]json.RawMessage{}
			}
			repos[name][field] = t
		}
		delete(state, field)
	}
	delete(state, "settings")
	state["repos"] = encode(repos)
	return encode(state)
}

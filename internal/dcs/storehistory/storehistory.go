// Package storehistory defines the file in which a member records the consensus stores that its cluster has used
// (docs/development/proofs.md, hazard 29). The agent writes it, and the other programs on its host read it.
package storehistory

import (
	"encoding/json"
	"path/filepath"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/dcs/storekey"
	"github.com/pgha/pgha/internal/election"
)

// File holds Saved, in the state directory.
const File = "successions.json"

// NoticesKey passes the notices on to the members that join later.
const NoticesKey storekey.Key[[]election.Notice] = "pgha/notices"

// Saved is the durable state with which a member detects that its cluster has continued in another store.
type Saved struct {
	Scope   string                `json:"scope"`
	History election.StoreHistory `json:"history"`
	// Peers maps the names of present and absent members to their API URLs.
	Peers map[string]string `json:"peers"`
}

// Read returns the history of the cluster named scope. It is empty if the file cannot be read, which the agent reports.
func Read(stateDir, scope string) election.StoreHistory {
	var saved Saved
	text, err := fsutil.ReadSmall(filepath.Join(stateDir, File), fsutil.SmallFileMax)
	if err != nil || json.Unmarshal(text, &saved) != nil || saved.Scope != scope {
		return election.StoreHistory{}
	}
	return saved.History
}

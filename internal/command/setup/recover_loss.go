package setup

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/client"
)

// localStatus describes the end of this host's WAL.
type localStatus struct {
	Xlog api.Position `json:"xlog"`
	// written is the time of the newest WAL file, which is also known while PostgreSQL is down.
	written time.Time
}

// localStatus accepts any status code, because the response has a body in every state.
func (r *recovery) localStatus(ctx context.Context) (status localStatus, _ error) {
	files, _ := filepath.Glob(filepath.Join(r.host.DataDir, "pg_wal", strings.Repeat("[0-9A-F]", 24))) // a valid pattern
	for _, path := range files {
		if info, err := os.Lstat(path); err == nil && info.ModTime().After(status.written) {
			status.written = info.ModTime()
		}
	}
	agents, err := agentClient(r.host, requestTimeout)
	if err != nil {
		return status, err
	}
	defer agents.Close()
	response, err := agents.Do(ctx, http.MethodGet, client.AnyMemberAt(memberURL(r.host.Address)), "/patroni", nil)
	if err == nil {
		err = json.Unmarshal(response.Body, &status)
	}
	return status, err
}

// possibleLoss describes the acknowledged commits that a member may lack. It never promises that there are none,
// because the other hosts may have continued without this one.
func possibleLoss(name string, last *cluster.State, status localStatus) string {
	if earlier, ok := recoveryKey.In(last.Snapshot); ok && last.LeaderEpoch.Holder == "" {
		return earlier
	}
	leader := last.LeaderEpoch.Holder
	standbys := last.Sync.Standbys
	var text string
	switch {
	case leader == name:
		return "Possible loss: none. " + name + " was the primary, and has all acknowledged commits,\n" +
			"unless the others elected another primary after losing contact with it."
	case leader == "":
		text = "unknown. The last role of " + name + " could not be read, so it may lack acknowledged commits."
	case !slices.Contains(standbys, name) || last.Sync.Leader != leader:
		text = name + " was an asynchronous standby of " + leader + ", and may lack acknowledged commits."
	case last.Sync.Quorum > 0:
		text = fmt.Sprintf("%s was one of %d quorum standbys of %s. It lacks the acknowledged commits\n"+
			"that only another standby had received.", name, len(standbys), leader)
	default:
		text = "none. " + name + " was a synchronous standby of " + leader + ", and has all acknowledged commits,\n" +
			"unless the others continued after losing contact with it."
	}
	x := status.Xlog
	if end := max(x.Location, x.Received, x.Replayed); end != 0 {
		text += fmt.Sprintf("\nIts WAL ends at %s. Last replayed commit: %s.", end, *cmp.Or(x.ReplayedTimestamp, new("unknown")))
	} else if !status.written.IsZero() {
		text += "\nPostgreSQL is down. Its WAL was last written at " + status.written.UTC().Format(time.DateTime) + " UTC."
	}
	return "Possible loss: " + text
}

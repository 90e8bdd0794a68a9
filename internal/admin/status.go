package admin

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/parallel"
	"github.com/pgha/pgha/internal/base/pgstate"
)

// Status returns the members of the cluster and the problems that are visible in the consensus store.
func (c *Client) Status(state *cluster.State) *cluster.View {
	return cluster.Diagnose(cluster.Observation{State: state, Namespace: c.opts.Namespace})
}

// MemberStatus returns a member's response to GET /patroni, which has a body in every state (row R-034).
func (c *Client) MemberStatus(ctx context.Context, m cluster.Member) (api.Status, error) {
	resp, err := c.send(ctx, m, http.MethodGet, "/patroni", nil)
	if err != nil {
		return api.Status{}, err
	}
	status, ok := client.ParsePeer(resp.body)
	if !ok {
		return status, fmt.Errorf("the response of member %s to GET /patroni is not a JSON object", m.Name)
	}
	if err := c.opts.Agents.CheckResponder(targetOf(m), status); err != nil {
		return api.Status{}, err
	}
	return status, nil
}

const unknownVersion = "unknown"

// MemberVersion lists the software versions of a member. Its JSON form is documented output of pghactl.
type MemberVersion struct {
	Member     string `json:"member"`
	Pgha       string `json:"pgha,omitempty"`
	Patroni    string `json:"patroni,omitempty"`
	PostgreSQL string `json:"postgresql,omitempty"`
	Error      string `json:"error,omitempty"`
}

// Version queries the versions of a member's agent and PostgreSQL server.
func (c *Client) Version(ctx context.Context, m cluster.Member) MemberVersion {
	v := MemberVersion{Member: m.Name, Pgha: m.PghaVersion, Patroni: m.Version}
	status, err := c.MemberStatus(ctx, m)
	if err != nil {
		v.Error = err.Error()
		return v
	}
	v.Patroni, v.Pgha = cmp.Or(status.Patroni.Version, v.Patroni), cmp.Or(status.Pgha.Version, v.Pgha)
	switch n := status.ServerVersion; {
	case n >= 100000:
		v.PostgreSQL = fmt.Sprintf("%d.%d", n/10000, n%10000)
	case n > 0:
		v.PostgreSQL = fmt.Sprintf("%d.%d.%d", n/10000, n/100%100, n%100)
	default:
		v.PostgreSQL = unknownVersion
	}
	return v
}

// AddVersions queries the members in parallel and sets their PostgreSQLVersion in v. It stays empty for a member whose
// server is down, or whose agent does not respond within a second.
func (c *Client) AddVersions(ctx context.Context, v *cluster.View) {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	v.Members = parallel.Map(v.Members, func(view api.MemberStatus) api.MemberStatus {
		if m, ok := v.Source.Find(view.Name); ok && !view.NotResponding {
			if version := c.Version(ctx, m).PostgreSQL; version != unknownVersion {
				view.PostgreSQLVersion = version
			}
		}
		return view
	})
}

// HistoryEntry describes the end of one timeline. Its JSON form is documented output of pghactl.
type HistoryEntry struct {
	Timeline  pgstate.Timeline `json:"timeline"`
	LSN       string           `json:"lsn"`
	LSNBytes  uint64           `json:"lsn_bytes"`
	Reason    string           `json:"reason"`
	Timestamp string           `json:"timestamp,omitempty"` // RFC 3339 in UTC, or as stored if it could not be parsed
	NewLeader string           `json:"new_leader,omitempty"`
}

// History returns the timeline history of a cluster, oldest first.
func History(state *cluster.State) []HistoryEntry {
	entries := []HistoryEntry{}
	for _, h := range state.History {
		entries = append(entries, HistoryEntry{
			Timeline: h.Timeline, LSN: h.Switch.String(), LSNBytes: uint64(h.Switch),
			Reason: h.Reason, Timestamp: toUTC(h.Timestamp), NewLeader: h.NewLeader,
		})
	}
	return entries
}

func toUTC(timestamp string) string {
	for _, layout := range []string{
		time.RFC3339Nano, "2006-01-02T15:04:05.999999-0700",
		"2006-01-02 15:04:05.999999-07:00", "2006-01-02 15:04:05.999999-07",
	} {
		if t, err := time.Parse(layout, timestamp); err == nil {
			return t.UTC().Format(time.RFC3339)
		}
	}
	return timestamp
}

// PostmasterStart returns the time at which a member's PostgreSQL was started, as pg_postmaster_start_time() does. It
// returns an error if the agent or its server does not respond.
func (c *Client) PostmasterStart(ctx context.Context, m cluster.Member) (time.Time, error) {
	status, err := c.MemberStatus(ctx, m)
	if err != nil {
		return time.Time{}, fmt.Errorf("could not query member %s: %w", m.Name, err)
	}
	start, err := time.Parse(time.RFC3339Nano, strings.Replace(status.PostmasterStartTime, " ", "T", 1))
	if err != nil {
		return time.Time{}, fmt.Errorf("member %s reports no running PostgreSQL", m.Name)
	}
	return start, nil
}

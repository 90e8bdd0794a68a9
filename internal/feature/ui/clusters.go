package ui

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/dcs"
)

const (
	clustersTTL     = 3 * time.Second
	clustersTimeout = 5 * time.Second
)

type clustersView struct {
	Operator  bool // the rows are the resources of pgha-operator
	Namespace string
	Error     *notice
	Rows      []clusterRow
}

type clusterRow struct {
	Name, Href           string
	Own                  bool
	Tone                 tone
	Status, Leader       string
	Members, Replication string

	// These are set only for a resource. Forward is the command that makes its UI reachable.
	Namespace, Backup, Forward string
	Notes                      []string
}

func (h *Handler) getClusters(w http.ResponseWriter, r *http.Request) {
	v := h.clusters.get(clustersTTL, func() clustersView {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), clustersTimeout)
		defer cancel()
		snapshots, err := h.opts.Clusters(ctx)
		v := newClustersView(snapshots, h.opts.Namespace, h.opts.Scope)
		if err != nil {
			v.Error = &notice{
				toneCritical, sentence(err.Error()), "check that this member's etcd user may read the namespace",
			}
		}
		return v
	})
	h.render(w, http.StatusOK, "clusters-page", h.newPage(r, "Clusters", "Clusters", v))
}

// newClustersView describes each cluster from its keys alone: this agent has no credentials for the other clusters.
func newClustersView(snapshots map[string]dcs.Snapshot, namespace, own string) clustersView {
	out := clustersView{Namespace: namespace + "/"}
	for _, name := range slices.Sorted(maps.Keys(snapshots)) {
		v := admin.New(admin.Options{Scope: name, Namespace: namespace}).Status(cluster.Decode(snapshots[name], name))
		row := clusterRow{
			Name: name, Own: name == own, Href: Path + "/", Leader: v.Leader, Tone: toneOK, Status: "healthy",
			Members: membersFact(v).Value, Replication: replicationFact(v).Value,
		}
		if !row.Own {
			row.Href = uiAddress(v)
		}
		urgent := urgentProblems(v)
		if len(urgent) > 0 {
			row.Tone, row.Status = toneOf(urgent[0].Severity), english.Plural(len(urgent), "problem", "")
		}
		switch {
		case v.Leader == "":
			row.Tone, row.Status = toneCritical, "no leader"
		case v.Pause && row.Tone != toneCritical:
			row.Tone, row.Status = toneWarning, "paused"
		}
		out.Rows = append(out.Rows, row)
	}
	return out
}

// uiAddress returns the URL of the UI of a pgha member, preferably the leader, or "" if there is none.
func uiAddress(v *cluster.View) string {
	for _, m := range membersOf(v) {
		u, err := url.Parse(m.APIURL)
		if err == nil && m.PghaVersion != "" && (u.Scheme == "http" || u.Scheme == "https") {
			return fmt.Sprintf("%s://%s%s/", u.Scheme, u.Host, Path)
		}
	}
	return ""
}

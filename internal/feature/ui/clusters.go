package ui

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api/kube/report"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/dcs"
)

const clustersTimeout = 5 * time.Second

// clusterListing holds the keys of each cluster in the namespace.
type clusterListing struct {
	snapshots map[string]dcs.Snapshot
	err       error
}

type clustersView struct {
	Operator bool    // the rows are the resources of pgha-operator
	Notice   *notice // why rows are missing
	Rows     []clusterRow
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

// clustersData shows this cluster as the overview does. It describes the others from their keys alone, because this
// agent has no credentials for them.
func (h *Handler) clustersData(ctx context.Context, f *frame, _ reader) any {
	listing, _ := h.clusters.get(ctx, "", func(ctx context.Context) (l clusterListing) {
		l.snapshots, l.err = h.opts.Clusters(ctx)
		return l
	})
	own := newClusterRow(h.opts.Scope, f.View, "healthy")
	own.Own, own.Href = true, Path+"/"
	if headline := f.View.Headline; headline.Severity != problem.Info {
		own.Tone, own.Status = toneOf(headline.Severity), headline.Text
	}
	out := clustersView{Rows: []clusterRow{own}}
	switch {
	case listing == nil:
		out.Notice = &notice{Tone: toneIdle, Text: "Listing the other clusters…"}
		return out
	case errors.Is(listing.err, dcs.ErrAuth):
		out.Notice = &notice{
			toneCritical, sentence(listing.err.Error()), "check that this member's etcd user may read the namespace",
		}
	case listing.err != nil:
		out.Notice = errorNotice(listing.err)
	}
	for _, name := range slices.Sorted(maps.Keys(listing.snapshots)) {
		if name != h.opts.Scope {
			v := cluster.Diagnose(cluster.Observation{State: cluster.Decode(listing.snapshots[name], name)})
			out.Rows = append(out.Rows, newClusterRow(name, v, "no problem in its keys"))
		}
	}
	return out
}

// newClusterRow describes a cluster. Its status is calm unless v has a problem.
func newClusterRow(name string, v *cluster.View, calm string) clusterRow {
	row := clusterRow{
		Name: name, Href: uiAddress(v), Leader: v.Leader, Tone: toneOK, Status: calm,
		Members: membersFact(v).Value, Replication: replicationFact(v).Value,
	}
	if urgent := urgentProblems(v); len(urgent) > 0 {
		row.Tone, row.Status = toneOf(urgent[0].Severity), english.Plural(len(urgent), "problem", "")
	}
	switch {
	case v.Leader == "":
		row.Tone, row.Status = toneCritical, "no leader"
	case v.Pause && row.Tone != toneCritical:
		row.Tone, row.Status = toneWarning, "paused"
	}
	return row
}

// uiAddress returns the URL of the UI of a pgha member, preferably the leader, or "" if there is none.
func uiAddress(v *cluster.View) string {
	for _, m := range membersOf(v) {
		if origin := uiOrigin(m.APIURL); origin != "" && m.PghaVersion != "" {
			return origin + Path + "/"
		}
	}
	return ""
}

// operatorTimeout limits one listing, including the start of a credential plugin.
const operatorTimeout = 20 * time.Second

// OperatorOptions configures an OperatorPage.
type OperatorOptions struct {
	Version string
	// Namespace is the one that List covers, or empty for all.
	Namespace string
	// List returns the PghaCluster resources as a Kubernetes list in JSON.
	List func(context.Context) ([]byte, error)
	// Kubectl returns a command line of kubectl for a namespace, quoted for a shell.
	Kubectl func(namespace string, args ...string) string
}

// OperatorPage serves the page of clusters, and no other, for the resources of pgha-operator. It runs on the user's
// machine, because no member may have rights in other namespaces. It shows their status, and connects to no member.
//
// Other users of the machine and other web sites can reach its port, so the page requires a random token. That is part
// of the URL, because a browser would send a cookie to every port, including those that are forwarded to members.
type OperatorPage struct {
	opts     OperatorOptions
	token    string
	renderer *Handler
	clusters *feed[clustersView]
}

// NewOperatorPage returns an OperatorPage with a new token.
func NewOperatorPage(opts OperatorOptions) *OperatorPage {
	assets := loadAssets()
	renderer := &Handler{opts: Options{Log: zap.NewNop()}, assets: assets, templates: parseTemplates(assets)}
	return &OperatorPage{
		opts: opts, token: rand.Text(), renderer: renderer,
		clusters: newFeed[clustersView](renderer.opts.Log, operatorTimeout),
	}
}

// Target returns the path and the query of the page, which contain the token.
func (p *OperatorPage) Target() string { return Path + "/clusters?token=" + p.token }

// ServeHTTP serves the page and its static files.
func (p *OperatorPage) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	setSecurityHeaders(w.Header())
	if name := strings.TrimPrefix(r.URL.Path, Path+"/static/"); p.renderer.assets[name].content != nil {
		r.SetPathValue("file", name)
		p.renderer.getAsset(w, r)
		return
	}
	if subtle.ConstantTimeCompare([]byte(r.URL.Query().Get("token")), []byte(p.token)) != 1 {
		if !refuseStream(w, r) { // the page of an earlier process
			http.Error(w, "the token is missing or wrong; open the address that the command printed",
				http.StatusUnauthorized)
		}
		return
	}
	const events = Path + "/events/clusters"
	if r.URL.Path != events {
		p.renderer.render(w, http.StatusOK, "operator-page", page{
			Title: "Clusters", Scope: "Kubernetes", Version: p.opts.Version, URL: p.Target(), Data: p.opts.Namespace,
			Events: events + "?token=" + p.token, Live: p.content(r.Context(), operatorTimeout),
		})
		return
	}
	var pause time.Duration
	p.renderer.stream(w, func() ([]byte, error) {
		if !wait.Sleep(r.Context(), pause) {
			return nil, nil
		}
		pause = reportInterval
		return p.renderer.updateEvent("clusters", p.content(r.Context(), 0))
	})
}

// content waits at most timeout for a current listing.
func (p *OperatorPage) content(ctx context.Context, timeout time.Duration) content {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if view, _ := p.clusters.get(ctx, "", p.load); view != nil {
		return content{Data: *view}
	}
	return content{Data: clustersView{
		Operator: true, Notice: &notice{Tone: toneWarning, Text: "Waiting for the Kubernetes API server…"},
	}}
}

// resource is the part of a PghaCluster that the page shows. The rest of the spec can contain passwords.
type resource struct {
	Metadata struct {
		Namespace, Name, DeletionTimestamp string
		Generation                         int64
	}
	Spec   struct{ UI any }
	Status struct {
		ObservedGeneration int64
		Conditions         []condition
		Name, Members      string
		report.Cluster
	}
}

type condition struct{ Type, Status, Reason, Message string }

func (p *OperatorPage) load(ctx context.Context) clustersView {
	view := clustersView{Operator: true}
	var list struct{ Items []resource }
	text, err := p.opts.List(ctx)
	if err == nil {
		err = json.Unmarshal(text, &list)
	}
	if err != nil {
		view.Notice = errorNotice(err)
		return view
	}
	for _, r := range list.Items { // the API server sorts them
		row := clusterRow{
			Namespace: r.Metadata.Namespace, Name: r.Metadata.Name, Leader: r.Status.Leader,
			Members: cmp.Or(r.Status.Members, "–"), Backup: "none",
		}
		row.Tone, row.Status, row.Notes = r.state()
		if !r.Status.LastBackup.IsZero() {
			row.Backup = ago(r.Status.LastBackup, time.Now())
		}
		// The command does not name the leader, because members report that name, and the user runs the command.
		if r.Status.Name != "" && r.Spec.UI != "off" && row.Tone != toneIdle {
			row.Forward = p.opts.Kubectl(row.Namespace, "port-forward", "sts/"+r.Status.Name, "8008")
		}
		view.Rows = append(view.Rows, row)
	}
	return view
}

func (r resource) condition(name string) condition {
	if i := slices.IndexFunc(r.Status.Conditions, func(c condition) bool { return c.Type == name }); i >= 0 {
		return r.Status.Conditions[i]
	}
	return condition{}
}

// state returns the status that kubectl get shows, and its reasons.
func (r resource) state() (_ tone, status string, notes []string) {
	ready, problems := r.condition("Ready"), r.Status.Problems
	notes = []string{ready.Message}
	if r.Status.BackupError != "" {
		problems = append(problems, r.Status.BackupError)
	}
	if len(problems) > 0 {
		notes = append(notes, problems[0])
	}
	if len(problems) > 1 {
		notes = append(notes, fmt.Sprintf("and %d more", len(problems)-1))
	}
	switch {
	case r.Metadata.DeletionTimestamp != "":
		return toneIdle, "Deleting", nil
	case r.condition("Degraded").Status == "True", r.condition("Stalled").Status == "True":
		return toneCritical, ready.Reason, notes
	case r.Status.ObservedGeneration != r.Metadata.Generation:
		return toneInfo, "Pending", []string{"the operator has not processed the current spec"}
	case ready.Status != "True":
		return toneInfo, ready.Reason, notes
	case ready.Reason == "Stopped":
		return toneIdle, ready.Reason, notes
	case len(problems) > 0:
		return toneWarning, ready.Reason, notes
	}
	return toneOK, ready.Reason, notes
}

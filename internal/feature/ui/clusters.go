package ui

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/subtle"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature/kube/report"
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
	clusters cache[clustersView]
}

// NewOperatorPage returns an OperatorPage with a new token.
func NewOperatorPage(opts OperatorOptions) *OperatorPage {
	assets := loadAssets()
	renderer := &Handler{opts: Options{Log: zap.NewNop()}, assets: assets, templates: parseTemplates(assets)}
	return &OperatorPage{opts: opts, token: rand.Text(), renderer: renderer}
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
		w.Header().Set("Hx-Refresh", "true") // the page of an earlier process must not appear to be current
		http.Error(w, "the token is missing or wrong; open the address that the command printed", http.StatusUnauthorized)
		return
	}
	view := p.clusters.get(clustersTTL, func() clustersView {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), operatorTimeout)
		defer cancel()
		return p.load(ctx)
	})
	p.renderer.render(w, http.StatusOK, "clusters-page", page{
		Title: "Clusters", Scope: "Kubernetes", Version: p.opts.Version, URL: p.Target(), Data: view,
	})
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
	view := clustersView{Operator: true, Namespace: p.opts.Namespace}
	var list struct{ Items []resource }
	text, err := p.opts.List(ctx)
	if err == nil {
		err = json.Unmarshal(text, &list)
	}
	if err != nil {
		view.Error = errorNotice(err)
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

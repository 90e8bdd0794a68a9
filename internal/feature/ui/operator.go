package ui

import (
	"cmp"
	"context"
	"crypto/subtle"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/feature/kube/report"
)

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
	return &OperatorPage{opts: opts, token: newSecret(), renderer: renderer}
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

// Package ui serves the web UI: HTML that the agent renders, kept up to date with server-sent events. It reads and
// changes the cluster through package admin, as pghactl does.
//
// While no page is open, the package sends no requests to the consensus store or to other agents.
package ui

import (
	"context"
	"crypto/rand"
	"html/template"
	"net/http"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/base/buildinfo"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/etcd"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/tuning"
)

// Path is the URL path below which the UI is served.
const Path = "/ui"

// AccessControl is the part of restapi.Server that checks passwords and limits connections.
type AccessControl interface {
	HasPassword() bool
	HasAccounts() bool
	Account(name string) (account.Account, bool)
	LoginRequired() bool
	CheckPassword(r *http.Request, user, password string) error
	RecordRefusal(r *http.Request, action string, reason error)
	Stream(w http.ResponseWriter, r *http.Request) (done func(), err error)
}

// Options configures a Handler. All fields are required. Functions without a context must not block.
type Options struct {
	Name, Scope, Namespace string // of this member
	Version                string
	Codes                  problem.Catalog // descriptions of problems
	// ReadOnly disables all changes, and also sign-in unless a page needs a login.
	ReadOnly bool
	// TLS is true if the port offers TLS. Passwords and sessions are then accepted only over TLS.
	TLS bool

	Access AccessControl
	Store  admin.Store
	Agents *client.Client
	Checks admin.Checks
	Log    *zap.Logger

	// Config returns the member's current configuration.
	Config func() *config.Config
	// PostgresMajor returns the major version of the member's data, or zero if it has none.
	PostgresMajor func() int
	// Parameters queries the member's PostgreSQL.
	Parameters func(context.Context) (map[string]postgres.Parameter, error)
	// Memory returns the bytes that the member may use, or zero if that is unknown.
	Memory func() int64
	// Snapshot returns the agent's copy of the store, and when the store last responded to the agent.
	Snapshot func() (dcs.Snapshot, time.Time)
	// Clusters reads the keys of all clusters in the namespace, by cluster name.
	Clusters func(context.Context) (map[string]dcs.Snapshot, error)
}

// Handler serves the UI. It authenticates requests itself. Pages show the cluster only while Run is running.
type Handler struct {
	opts      Options
	admin     *admin.Client
	templates *template.Template
	assets    map[string]asset
	mux       *http.ServeMux
	monitor   *monitor
	jobs      *jobs
	views     map[string]view
	signOuts  signOuts
	// localSecret signs sessions if the members share no secret.
	localSecret string

	backups     *feed[backupListing]
	clusters    *feed[clusterListing]
	switchovers *feed[map[string]plan] // by candidate
	parameters  *feed[serverParameters]
}

// New returns a Handler.
func New(opts Options) *Handler {
	h := &Handler{opts: opts, assets: loadAssets(), mux: http.NewServeMux(), localSecret: rand.Text()}
	h.admin = h.newAdmin(nil)
	h.templates = parseTemplates(h.assets)
	h.jobs = &jobs{log: opts.Log, queue: make(chan func(context.Context), maxRunningJobs)}
	h.monitor = newMonitor(opts, h.admin, h.jobs)
	h.views = h.newViews()
	h.signOuts.retry = make(chan struct{}, 1)
	h.backups = &feed[backupListing]{
		log: opts.Log, interval: listingInterval, timeout: listingTimeout, maxAge: listingMaxAge,
	}
	h.clusters = newFeed[clusterListing](opts.Log, clustersTimeout)
	h.switchovers = newFeed[map[string]plan](opts.Log, checkTimeout)
	h.parameters = newFeed[serverParameters](opts.Log, checkTimeout)
	for _, r := range h.routes() {
		h.mux.HandleFunc(r.method+" "+Path+r.path, r.serve)
	}
	return h
}

func (h *Handler) newAdmin(progress func(admin.Event)) *admin.Client {
	o := h.opts
	return admin.New(admin.Options{
		Scope: o.Scope, Namespace: o.Namespace, Store: o.Store, Agents: o.Agents, Checks: o.Checks, Progress: progress,
	})
}

// Run observes the cluster while a page is open, and carries out the actions of users. It returns when ctx ends.
func (h *Handler) Run(ctx context.Context, env feature.Env) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	spawn(h.opts.Log, func() { h.jobs.run(ctx) })
	spawn(h.opts.Log, func() { h.retrySignOuts(ctx) })
	h.monitor.run(ctx, env)
	return nil
}

type route struct {
	method, path string
	serve        http.HandlerFunc
}

// routes returns all routes. No GET changes anything, and every POST except sign-in requires a session.
func (h *Handler) routes() []route {
	const get, post = http.MethodGet, http.MethodPost
	return []route{
		{get, "/{$}", h.livePage("overview")},
		{get, "/members", h.livePage("members")},
		{get, "/history", h.livePage("history")},
		{get, "/events/{view}", h.getEvents},
		{get, "/backups", h.livePage("backups")},
		{get, "/settings", h.getSettings},
		{get, "/settings/{name}", h.signedIn(h.only(account.Administrator, h.getSetting))},
		{post, "/settings/{name}", h.signedIn(h.only(account.Administrator, h.postSetting))},
		{get, "/actions", h.livePage("actions")},
		{get, "/actions/{action}", h.signedIn(h.getAction)},
		{post, "/actions/{action}", h.signedIn(h.postAction)},
		{get, "/clusters", h.livePage("clusters")},
		{get, "/rules/{id}", h.getRule},
		{get, "/problems/{code}", h.getProblem},
		{get, "/sign-in", h.getSignIn},
		{post, "/sign-in", h.postSignIn},
		{post, "/sign-out", h.signedIn(h.postSignOut)},
		{get, "/static/{file}", h.getAsset},
		{get, "/", h.notFound},
	}
}

const (
	contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; " +
		"connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
	maxFormBytes = 16 << 10
)

func setSecurityHeaders(header http.Header) {
	header.Set("Content-Security-Policy", contentSecurityPolicy)
	header.Set("X-Content-Type-Options", "nosniff")
	header.Set("Referrer-Policy", "same-origin")
	header.Set("Cross-Origin-Resource-Policy", "same-origin")
	header.Set("Cache-Control", "no-store")
}

// ServeHTTP serves a request for a path below Path.
func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	setSecurityHeaders(w.Header())
	if err := http.NewCrossOriginProtection().Check(r); err != nil {
		h.fail(w, r, http.StatusForbidden, "The request came from another site", "Nothing was changed.")
		return
	}
	r.Body = http.MaxBytesReader(w, r.Body, maxFormBytes)
	beforeSignIn := r.URL.Path == Path+"/sign-in" || strings.HasPrefix(r.URL.Path, Path+"/static/")
	reads := r.Method == http.MethodGet || r.Method == http.MethodHead // the routes for GET serve both
	if reads && !beforeSignIn && !h.mayRead(r) {
		redirectToSignIn(w, r)
		return
	}
	h.mux.ServeHTTP(w, r)
}

func (h *Handler) notFound(w http.ResponseWriter, r *http.Request) {
	h.fail(w, r, http.StatusNotFound, "Page not found", "There is no page at "+r.URL.Path+".")
}

// spawn runs f in a goroutine. A panic is logged instead of ending the agent.
func spawn(log *zap.Logger, f func()) {
	go func() {
		defer func() {
			if p := recover(); p != nil {
				log.Error("web UI panicked; this is a bug in pgha", zap.Any("panic", p), zap.Stack("stack"))
			}
		}()
		f()
	}()
}

// Register serves the web UI, unless pgha.ui is off. store is nil if the consensus store is not etcd.
func Register(host *feature.Host, access AccessControl, checks admin.Checks, store *etcd.Store) {
	c := host.Settings().Config
	if c.Pgha.UI == config.UIOff {
		return
	}
	handler := New(Options{
		Name: c.Name, Scope: c.Scope, Namespace: c.Namespace, Version: buildinfo.Version(), Codes: host.Codes,
		ReadOnly: c.Pgha.UI != config.UIFull, TLS: c.Pgha.TLS.Enabled(),
		Access: access, Store: host.Store, Agents: host.Agents, Checks: checks, Log: host.Log.Named("ui"),
		Config: func() *config.Config { return host.Settings().Config },
		PostgresMajor: func() int {
			major, _ := host.Postgres.Data.MajorVersion() // zero without data
			return major
		},
		Parameters: host.Postgres.Parameters, Memory: tuning.Memory,
		Snapshot: func() (dcs.Snapshot, time.Time) { return host.Snapshot(), host.Status().DCSLastSeen },
		Clusters: func(ctx context.Context) (map[string]dcs.Snapshot, error) {
			if store == nil { // the other stores keep each cluster in an object of its own
				return map[string]dcs.Snapshot{c.Scope: host.Snapshot()}, nil
			}
			return store.Admin().Clusters(ctx, c.Namespace)
		},
	})
	host.AddService(feature.Service{Name: "web UI", Run: handler.Run})
	host.REST.Mount(api.Route{Path: Path, Get: api.Open, Change: api.Session, Handler: handler})
	host.REST.RedirectBrowsers(Path + "/")
}

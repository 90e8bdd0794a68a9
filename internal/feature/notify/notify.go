// Package notify sends messages about a cluster to ntfy, a webhook or Alertmanager.
//
// One member is the sender. It is chosen through the REST API and not through the consensus store, so that messages are
// also sent when there is no leader or no store. The sender polls the other members, turns the incidents and the
// recorded role changes into entries of a ledger, and delivers those. The other members poll the sender and copy its
// ledger, so that the next sender repeats nothing.
package notify

import (
	"context"
	"encoding/json"
	"maps"
	"net/http"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature"
)

// The REST endpoints.
const (
	ReportPath = "/pgha/notify"       // GET, for members
	TestPath   = ReportPath + "/test" // POST; responds with a list of TestResult
)

const (
	pollInterval = 2 * time.Second
	pollTimeout  = 1500 * time.Millisecond
	// diagnosisInterval is longer, because each diagnosis connects to every server.
	diagnosisInterval = 2 * pollInterval
	// takeoverPolls is how many consecutive polls must find no sender before another member claims that role.
	takeoverPolls = 2
	// claimLifetime keeps a sender that was suspended from delivering before it has polled again.
	claimLifetime = 3 * pollInterval
)

// Local is the state of the local member.
type Local struct {
	// Problems are those that deserve a message although they are no incidents.
	Problems []problem.Problem
	// Store is the content of the consensus store, or nil while that is unreachable.
	Store *dcs.Snapshot
}

// Options holds the dependencies of a Notifier. Settings and Local must not block.
type Options struct {
	Scope, Member string
	Settings      func() config.Notify
	Local         func() Local
	// Diagnose returns the status of the cluster. It may take seconds.
	Diagnose func(context.Context) *cluster.View
	// Get returns the body of a successful response to an authenticated GET request to another agent.
	Get func(ctx context.Context, to client.Target, path string) ([]byte, error)
	// Codes provides the titles of problems.
	Codes problem.Catalog
	// Transport sends the messages. If it is nil, Go's default is used.
	Transport http.RoundTripper
}

// Notifier is one member's part in sending notifications.
type Notifier struct {
	opt Options
	// wake has a channel for each target, which prompts its delivery service.
	wake map[string]chan struct{}

	// Only the polling service uses these.
	peers    map[string]peer
	follows  string // the sender, if it is another member
	vacant   int    // consecutive polls without a sender
	timers   timers
	polledAt time.Time

	mu               sync.Mutex
	ledger           ledger
	eligible, sender bool
	idle             bool // no target is configured
	// status is the latest diagnosis, or nil. Only a sender or an isolated member needs one.
	status *cluster.View
	// mayDeliver selects the keys that this member may deliver until deliverUntil. It may be nil.
	mayDeliver   func(key string) bool
	deliverUntil time.Time
}

// peer is a current or recent member.
type peer struct {
	url    string
	seenAt time.Time
}

// New returns a Notifier. It does nothing while no target is configured, except for responding to other members.
func New(o Options) *Notifier {
	n := &Notifier{
		opt: o, wake: map[string]chan struct{}{}, peers: map[string]peer{},
		ledger: ledger{Started: time.Now(), Entries: map[string]entry{}},
	}
	for name := range (config.Notify{}).Targets() {
		n.wake[name] = make(chan struct{}, 1)
	}
	return n
}

// Services returns separate services for polling, the diagnosis and each target, so that none can delay another.
func (n *Notifier) Services() []feature.Service {
	services := []feature.Service{{Name: "notifications", Run: n.run}, {Name: "diagnosis", Run: n.diagnose}}
	for _, name := range slices.Sorted(maps.Keys(n.wake)) {
		services = append(services, feature.Service{
			Name: "notifications to " + name,
			Run: func(ctx context.Context, env feature.Env) error {
				return n.deliver(ctx, env, name)
			},
		})
	}
	return services
}

func (n *Notifier) report() report {
	local := n.opt.Local()
	r := report{
		Cluster:  n.opt.Scope,
		Member:   n.opt.Member,
		Problems: local.Problems,
	}
	if local.Store != nil {
		r.Store = newStoreReport(*local.Store, n.opt.Scope)
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	r.Eligible = n.eligible
	r.Sender = n.sender
	r.Ledger = n.ledger.clone()
	if n.idle {
		r.Ledger.Started = time.Now()
	}
	return r
}

func (n *Notifier) enabled() bool { return len(enabledTargets(n.opt.Settings())) > 0 }

func (n *Notifier) run(ctx context.Context, env feature.Env) error {
	for ok := true; ok; ok = env.Tick(ctx, pollInterval) {
		if !n.enabled() {
			n.setIdle(true)
			n.wakeDeliveries() // they clear their problems
			if !env.Await(ctx, n.enabled) {
				break
			}
			n.setIdle(false)
		}
		n.poll(ctx, env.Log)
		n.wakeDeliveries()
	}
	return nil
}

func (n *Notifier) diagnose(ctx context.Context, env feature.Env) error {
	for env.Await(ctx, n.enabled) && env.Tick(ctx, diagnosisInterval) {
		n.mu.Lock()
		needed := n.sender || !n.eligible
		n.mu.Unlock()
		var status *cluster.View
		if needed {
			status = n.opt.Diagnose(ctx)
		}
		n.mu.Lock()
		n.status = status
		n.mu.Unlock()
	}
	return nil
}

// setIdle gives up the role of the sender. Events from the time without a target are never sent.
func (n *Notifier) setIdle(idle bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.idle = idle
	n.eligible = false
	n.sender = false
	n.mayDeliver = nil
	n.ledger.Started = time.Now()
}

func (n *Notifier) wakeDeliveries() {
	for _, wake := range n.wake {
		select {
		case wake <- struct{}{}:
		default:
		}
	}
}

// poll queries the other members, determines the sender, and updates the ledger.
func (n *Notifier) poll(ctx context.Context, log *zap.Logger) {
	own := n.report()
	n.remember(own.Store)
	reports := n.query(ctx, func(name string) bool { return name == n.follows })
	if !reports[n.follows].Sender {
		maps.Copy(reports, n.query(ctx, func(name string) bool { return name != n.follows }))
	}
	reports[n.opt.Member] = own
	n.remember(newSurvey(n.opt.Scope, reports, nil).store)
	known := map[string]string{}
	for name, p := range n.peers {
		known[name] = p.url
	}
	s, now := newSurvey(n.opt.Scope, reports, known), time.Now()
	if now.Sub(n.polledAt) > claimLifetime {
		n.timers = timers{} // the conditions were not observed in between
	}
	n.polledAt = now

	n.mu.Lock()
	defer n.mu.Unlock()
	for _, r := range reports {
		n.ledger.merge(r.Ledger)
	}
	wasSender := n.sender
	sole := n.elect(s)
	if n.sender && !wasSender {
		log.Info("this member now sends the cluster's notifications")
	}
	n.mayDeliver, n.deliverUntil = nil, now.Add(claimLifetime)
	switch key := isolationKey(n.opt.Member); {
	case sole && wasSender: // the other members have had one poll to object
		n.ledger.addRoleChanges(s, now)
		if v := n.status; v != nil {
			n.ledger.update(&n.timers, s.conditions(v, n.opt.Codes), func(e entry) bool { return s.ended(v, e) }, now)
		}
		n.mayDeliver = func(string) bool { return true }
	case !n.eligible && n.status != nil:
		n.ledger.update(&n.timers, map[string]Message{key: s.isolation(n.opt.Member, n.status)},
			func(entry) bool { return false }, now)
		n.mayDeliver = func(k string) bool { return k == key }
	default:
		n.timers = timers{}
		n.ledger.forget(nil, nil, now)
	}
}

// elect determines the sender, and reports whether it is this member and no other claims to be. A sender stays as long
// as it is eligible. Otherwise the first name wins. The caller must hold the lock.
func (n *Notifier) elect(s survey) (sole bool) {
	self, first := n.opt.Member, true
	n.follows = ""
	for _, name := range slices.Backward(slices.Sorted(maps.Keys(s.reports))) {
		if r := s.reports[name]; name != self && r.Sender {
			n.follows = name
		} else if name < self && r.Eligible {
			first = false
		}
	}
	majority := len(s.known) > 0 && 2*len(s.reports) > len(s.known)
	n.eligible = s.store != nil || majority || n.follows != ""
	n.vacant++
	if n.follows != "" {
		n.vacant = 0
	}
	switch {
	case !n.eligible, n.follows != "" && n.follows < self:
		n.sender = false
	case first && n.vacant >= takeoverPolls:
		n.sender = true
	}
	sole = n.sender && n.follows == ""
	if n.sender {
		n.follows = "" // a sender polls all members
	}
	return sole
}

// remember notes the registered members, and forgets those that have been absent for a long time.
func (n *Notifier) remember(store *storeReport) {
	if store == nil {
		return
	}
	now := time.Now()
	for name, url := range store.Members {
		n.peers[name] = peer{url, now}
	}
	maps.DeleteFunc(n.peers, func(_ string, p peer) bool { return now.Sub(p.seenAt) > memory })
}

// query returns the reports of the selected members that respond.
func (n *Notifier) query(ctx context.Context, selected func(name string) bool) map[string]report {
	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()
	reports := map[string]report{}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for name, p := range n.peers {
		if name == n.opt.Member || p.url == "" || !selected(name) {
			continue
		}
		wg.Go(func() {
			var r report
			body, err := n.opt.Get(ctx, client.Target{Name: name, APIURL: p.url}, ReportPath)
			// The address of a former member may belong to another agent by now.
			if err == nil && json.Unmarshal(body, &r) == nil && r.Member == name && r.Cluster == n.opt.Scope {
				mu.Lock()
				defer mu.Unlock()
				reports[name] = r
			}
		})
	}
	wg.Wait()
	return reports
}

// Register adds the sending of messages to the targets in pgha.notify, and the routes.
func Register(host *feature.Host, adminClient *admin.Client, checkVolume VolumeCheck) {
	c := host.Settings().Config
	n := New(Options{
		Scope: c.Scope, Member: c.Name, Codes: host.Codes,
		Settings: func() config.Notify { return host.Settings().Config.Pgha.Notify },
		Local:    func() Local { return localState(host, c.PostgreSQL.DataDir, checkVolume) },
		Diagnose: func(ctx context.Context) *cluster.View {
			state := cluster.Decode(host.Snapshot(), c.Scope)
			state.Stale = localState(host, c.PostgreSQL.DataDir, checkVolume).Store == nil
			return adminClient.Inspect(ctx, state)
		},
		Get: func(ctx context.Context, to client.Target, path string) ([]byte, error) {
			return feature.Call[json.RawMessage](ctx, host.Agents, http.MethodGet, to, path, nil)
		},
	})
	for _, service := range n.Services() {
		host.AddService(service)
	}
	feature.Get(ReportPath, api.Member, func(context.Context) report { return n.report() }).Mount(host)
	n.testRoute().Mount(host)
}

// VolumeCheck returns a problem if v, the file system of path, is filling up.
type VolumeCheck func(path string, v api.Volume) (p problem.Problem, found bool)

func localState(host *feature.Host, dataDir string, checkVolume VolumeCheck) Local {
	s := host.Status()
	local := Local{Problems: slices.DeleteFunc(slices.Clone(s.Loop.Problems), func(p problem.Problem) bool {
		return p.Code != problem.PostgresRestarted
	})}
	unreachable := slices.ContainsFunc(s.Loop.Problems, func(p problem.Problem) bool {
		return p.Code == problem.EtcdUnreachable
	})
	if !unreachable && s.ViewUntil > host.Now() {
		local.Store = new(host.Snapshot())
	}
	if usage := host.REST.Usage(); usage != nil {
		for _, v := range usage.Volumes {
			path := dataDir
			if v.Name == "wal" {
				path = filepath.Join(dataDir, "pg_wal") + "/"
			}
			if filling, found := checkVolume(path, v); found {
				local.Problems = append(local.Problems, filling)
			}
		}
	}
	return local
}

// RequestTest has each member send a test message to its targets. A member without a target, or whose agent does
// not respond, has one result with an error. The members take turns, because ntfy 2.21 can reject a valid token if
// requests from one address overlap.
func RequestTest(ctx context.Context, c *admin.Client, members []cluster.Member) (results []TestResult) {
	for _, m := range members {
		if !m.IsPgha() {
			results = append(results, TestResult{Member: m.Name, Error: "it runs Patroni, which sends no notifications"})
			continue
		}
		sent, err := admin.Post[[]TestResult](ctx, c, m, SendTimeout, TestPath, struct{}{})
		if err != nil {
			sent = []TestResult{{Member: m.Name, Error: "could not request a test: " + err.Error()}}
		} else if len(sent) == 0 {
			sent = []TestResult{{Member: m.Name, Error: "pgha.notify has no target"}}
		}
		results = append(results, sent...)
	}
	return results
}

// NotificationFailed is the code of the problem that this package reports.
const NotificationFailed problem.Code = "notification_failed"

// Codes describes the problems of this package.
func Codes() problem.Catalog {
	return problem.Catalog{{
		Code: NotificationFailed, Severity: problem.Warning, Title: "could not send a notification",
		Explanation: "A target of `pgha.notify` is unreachable or rejects a message. The agent retries at least once a " +
			"minute. Other targets and failover are not affected.",
		Action: "Check the URL and the token, and run `pghactl notify --test`.",
	}}
}

package doctor

import (
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs/etcd"
	"github.com/pgha/pgha/internal/feature/security"
)

const (
	// slowFsyncSeconds is a bound of etcd's histogram. etcd's manual recommends a 99th percentile below 10 ms, but only
	// a multiple of that endangers its heartbeats.
	slowFsyncSeconds = 0.032
	// minFsyncs keeps a few slow flushes during the start from deciding the percentile.
	minFsyncs    = 50
	quotaWarning = 0.8
)

// etcdMember is a member of the etcd cluster and the pgha member on the same host, if there is one.
type etcdMember struct {
	etcd.Diagnosis
	hostOf string
}

// etcdMembers returns the members of etcd as the leader sees them, or else as another member does.
func (e *examination) etcdMembers() []etcdMember {
	i := slices.IndexFunc(e.members, func(f *Facts) bool { return len(f.Etcd) > 0 })
	if i < 0 {
		return nil
	}
	var all []etcdMember
	for _, d := range e.members[i].Etcd {
		m := etcdMember{Diagnosis: d}
		var neighbors []string
		for _, f := range e.members {
			if d.Name != "" && f.EmbeddedEtcd == d.Name {
				neighbors = []string{f.Member}
				break
			}
			if host := f.host(); host != "" && host == hostOf(d.Address) {
				neighbors = append(neighbors, f.Member)
			}
		}
		if len(neighbors) == 1 { // several members on one host do not fail separately
			m.hostOf = neighbors[0]
		}
		all = append(all, m)
	}
	return all
}

// host returns the host of the member's REST API, or "".
func (f *Facts) host() string {
	if f.View == nil {
		return ""
	}
	u, err := url.Parse(f.View.Self.APIURL)
	if err != nil {
		return ""
	}
	return u.Hostname()
}

func hostOf(address string) string {
	host, _, _ := net.SplitHostPort(address) // empty for an invalid address
	return host
}

// etcdVotes counts the voting members of etcd, and those that would respond without the host of the named member.
func etcdVotes(members []etcdMember, without string) (healthy, voters int) {
	for _, m := range members {
		if m.Learner {
			continue
		}
		voters++
		if m.Error == "" && (without == "" || m.hostOf != without) {
			healthy++
		}
	}
	return healthy, voters
}

// etcdRemedy returns what makes etcd tolerate a failure: starting the voters that are down, or else adding some.
func etcdRemedy(members []etcdMember) string {
	var down []string
	for _, m := range members {
		if !m.Learner && m.Error != "" {
			down = append(down, strings.TrimSpace(m.Name+" at "+m.Address))
		}
	}
	if len(down) == 0 {
		return "run etcd on three hosts; add embedded members with pgha-agent init --join or pgha.etcd.seeds"
	}
	return "start or replace the unreachable etcd " + english.PluralWord(len(down), "member", "") + " " +
		summarize(down)
}

func (e *examination) checkEtcd() {
	members := e.etcdMembers()
	// The incidents show the voters that are down, and too few voters unless failsafe mode would keep the primary.
	listed := slices.ContainsFunc(e.findings, func(f cluster.Problem) bool { return f.Code == problem.NoFaultTolerance })
	if _, voters := etcdVotes(members, ""); voters > 0 && voters < 3 && !listed {
		e.add("", problem.New(problem.NoFaultTolerance, "etcd has only %s", english.Plural(voters, "voter", "")).
			WithEffect("one more failure would prevent failovers").WithRemedy("%s", etcdRemedy(members)))
	}
	var versions []string
	for _, m := range members {
		if stale, why := etcd.KnownStaleLessor(m.Version); stale && !slices.Contains(versions, m.Version) {
			versions = append(versions, m.Version)
			e.add("", problem.New(problem.UnsupportedVersion, "%s", why).
				WithSeverity(problem.Warning).
				WithRemedy("upgrade one etcd member at a time"))
		}
		e.checkEtcdMember(m)
	}
}

func (e *examination) checkEtcdMember(m etcdMember) {
	if m.MetricsError != "" {
		e.checkFailed("", "the disk latency and quota of etcd member "+m.Name, m.MetricsError)
	}
	if m.Fsyncs >= minFsyncs && m.FsyncP99Seconds >= slowFsyncSeconds {
		e.add("",
			Codes().New(EtcdFsyncSlow, "etcd member %s has a slow disk: at least 1%% of its flushes took more than %s",
				m.Name, time.Duration(m.FsyncP99Seconds*float64(time.Second)).Round(time.Millisecond)).
				WithRemedy("move its data directory to a faster disk that PostgreSQL does not use").
				WithField("fsync_p99_seconds", m.FsyncP99Seconds))
	}
	if m.QuotaBytes > 0 && float64(m.SizeBytes) >= quotaWarning*float64(m.QuotaBytes) {
		e.add("", problem.New(problem.EtcdFull, "etcd member %s uses %s of its quota of %s, at which it rejects writes",
			m.Name, humanize.IBytes(uint64(m.SizeBytes)), humanize.IBytes(uint64(m.QuotaBytes))).
			WithSeverity(problem.Warning).
			WithRemedy(`see "etcd is full" in docs/how-to/troubleshooting.md`).
			WithField("size_bytes", float64(m.SizeBytes)).WithField("quota_bytes", float64(m.QuotaBytes)))
	}
	// The agents report an etcd that they use without credentials. This finds one that does not require theirs.
	reported := slices.ContainsFunc(e.findings, func(f cluster.Problem) bool {
		return f.Code == security.EtcdOpen && f.Member != ""
	})
	if m.Anonymous && !reported && !isLoopback(hostOf(m.Address)) {
		e.add("", security.Codes().New(security.EtcdOpen,
			"etcd at %s accepts clients without a password or certificate", m.Address).
			WithRemedy("enable etcd's authentication, or start it with --client-cert-auth"))
	}
}

func isLoopback(host string) bool {
	address, err := netip.ParseAddr(host)
	return host == "localhost" || err == nil && address.IsLoopback()
}

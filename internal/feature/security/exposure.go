package security

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/parallel"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
)

// Exposures returns the interfaces that a configuration leaves open. The texts do not name the member, so that pghactl
// list prints each problem once for the whole cluster.
func Exposures(c *config.Config) (problems []problem.Problem) {
	add := func(p problem.Problem, addresses ...string) {
		if len(addresses) > 0 && !slices.ContainsFunc(addresses, func(a string) bool { return !isLoopback(a) }) {
			p.Severity = problem.Info
		}
		problems = append(problems, p)
	}
	r := c.RestAPI
	certificates := r.TLS() && r.VerifyClient != config.VerifyClientNone
	switch {
	case c.BrokenProtection() != "": // reported as a mistake in the file
	case c.Pgha.TLS.Required():
	case !r.Authentication.IsSet() && !certificates && len(r.Allowlist) == 0 && !r.AllowlistIncludeMembers:
		add(Codes().New(RESTAPIOpen, "the REST API accepts changes without credentials").
			WithRemedy("set restapi.authentication"), r.Listen)
	case c.MemberPassword() == "" && !certificates:
		add(Codes().New(RESTAPIOpen, "the members share no secret, so heartbeats can be forged").
			WithRemedy("set restapi.authentication, or enable pgha.tls"), r.Listen)
	}
	open := problem.New(problem.EtcdOpen, "etcd accepts clients without credentials")
	switch e := c.Pgha.Etcd; {
	case c.Kubernetes != nil: // the API server always authenticates its clients
	case c.ZooKeeper != nil:
		if !c.ZooKeeper.AuthData.Digest.IsSet() && len(c.ZooKeeper.SetACLs) == 0 {
			add(problem.New(problem.EtcdOpen, "any client of ZooKeeper can change the cluster's znode").
				WithRemedy("set zookeeper.auth_data or zookeeper.set_acls"), c.ZooKeeper.Hosts...)
		}
	case c.Pgha.TLS.Required() && (e.Enabled || c.StoreUsesTLS()):
	case e.Enabled:
		add(open.WithRemedy("enable pgha.tls, in the mode required"), e.ListenClient, e.ListenPeer)
	case c.Etcd3.Username == "" && c.Etcd3.Cert == "":
		add(open.WithRemedy("enable authentication in etcd, and set etcd3.username or etcd3.cert"),
			c.Etcd3.Endpoints()...)
	}
	return append(problems, missingRevocationLists(c.PostgreSQL.Authentication)...)
}

// missingRevocationLists reports the lists that libpq would ignore silently.
func missingRevocationLists(users config.Authentication) (problems []problem.Problem) {
	var paths []string
	for _, u := range []config.User{users.Superuser, users.Replication, users.Rewind} {
		paths = append(paths, u.SSLCRL, u.SSLCRLDir)
	}
	slices.Sort(paths)
	for _, path := range slices.Compact(paths) {
		if _, err := os.Stat(path); path != "" && errors.Is(err, fs.ErrNotExist) {
			problems = append(problems, Codes().New(RevocationListMissing,
				"the certificate revocation list %s does not exist, so revoked certificates are accepted", path).
				WithRemedy("correct sslcrl or sslcrldir in postgresql.authentication"))
		}
	}
	return problems
}

// isLoopback reports whether host:port or a URL names a loopback address.
func isLoopback(address string) bool {
	host, _, _ := net.SplitHostPort(address) // a malformed address has no host
	if u, err := url.Parse(address); err == nil && u.Host != "" {
		host = u.Hostname()
	}
	return config.IsLoopbackHost(host)
}

// credentialChecker finds the members that reject this member's credentials.
type credentialChecker struct {
	// Members returns the registered members.
	Members func() []election.Member
	// Rejects reports whether an agent rejects this member's credentials.
	Rejects func(ctx context.Context, t client.Target) (bool, error)
}

// registerExposureChecks adds the periodic checks.
func registerExposureChecks(host *feature.Host) {
	started := host.Settings().Config.Pgha // the parts that matter here change only when the agent restarts
	checkInterfaces := func(_ context.Context, env feature.Env) error {
		c := *env.Settings().Config
		c.Pgha = started
		env.Problems.Set("configuration", Exposures(&c)...)
		return nil
	}
	host.AddService(feature.Service{
		Name: "open interfaces", Run: feature.Repeat(5*time.Second, feature.DefaultTimeout, checkInterfaces),
	})
	c := credentialChecker{
		Members: func() []election.Member { return host.Status().View.Members },
		Rejects: host.Agents.RejectsMember,
	}
	checkCredentials := func(ctx context.Context, env feature.Env) error {
		env.Problems.Set("peers", c.rejections(ctx)...)
		return nil
	}
	host.AddService(feature.Service{
		Name: "member credentials", Run: feature.Repeat(15*time.Second, feature.DefaultTimeout, checkCredentials),
	})
}

const probeTimeout = 3 * time.Second

// rejections queries the members. The sender reports a mismatch, because a report by the recipient could be caused by
// any client. Members that do not respond are reported elsewhere.
func (c credentialChecker) rejections(ctx context.Context) []problem.Problem {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	hosts := parallel.Map(c.Members(), func(m election.Member) string {
		u, invalid := url.Parse(m.APIURL)
		if rejects, err := c.Rejects(ctx, client.To(m)); invalid == nil && err == nil && rejects {
			return u.Host
		}
		return ""
	})
	hosts = slices.DeleteFunc(hosts, func(host string) bool { return host == "" })
	if len(hosts) == 0 {
		return nil
	}
	slices.Sort(hosts)
	return []problem.Problem{
		Codes().New(MemberCredentialsRejected, "its member credentials are rejected at %s", strings.Join(hosts, ", ")).
			WithRemedy("give all members the same replication password, or the same pgha.tls settings"),
	}
}

package setup

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/command/consensus"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/hostfile"
)

const (
	requestTimeout = 8 * time.Second
	// quickTimeout limits the requests without which init can continue.
	quickTimeout = 2 * time.Second
)

// agentClient returns a client of the members' REST API, with the certificate of h. A zero timeout is the default.
func agentClient(h *hostfile.Host, timeout time.Duration) (*client.Client, error) {
	identity, err := h.Identity()
	if err != nil {
		return nil, err
	}
	return client.New(client.Options{Scope: h.Cluster, Identity: identity, Timeout: timeout})
}

// withCluster calls use with a client of the running cluster, and with its etcd. It connects to the Hosts and Members
// of h.
func withCluster(h *hostfile.Host, use func(*admin.Client, dcs.Store) error) error {
	identity, err := h.Identity()
	if err != nil {
		return err
	}
	agents, err := agentClient(h, 0)
	if err != nil {
		return err
	}
	defer agents.Close()
	c, err := h.StoreConfig()
	if err != nil {
		return err
	}
	if h.HasExternalEtcd() {
		identity = nil
	} else {
		c.Etcd3.Hosts = hostfile.Endpoints(slices.Concat(h.Hosts, h.Members), hostfile.EtcdClientPort)
	}
	store, err := consensus.Open(c.Store(), h.Namespace(), h.Cluster, consensus.Options{Identity: identity})
	if err != nil {
		return err
	}
	defer func() { _ = store.Close() }() // all requests have ended
	return use(admin.New(admin.Options{Scope: h.Cluster, Namespace: h.Namespace(), Store: store, Agents: agents}), store)
}

// call sends a request from h to the agent at address. With a body, it is a POST.
func call[T any](
	ctx context.Context, h *hostfile.Host, timeout time.Duration, address, path string, body any,
) (T, error) {
	return callMember[T](ctx, h, timeout, client.AnyMemberAt(memberURL(address)), path, body)
}

// callMember is like call for a member whose name is known.
func callMember[T any](
	ctx context.Context, h *hostfile.Host, timeout time.Duration, to client.Target, path string, body any,
) (none T, _ error) {
	agents, err := agentClient(h, timeout)
	if err != nil {
		return none, err
	}
	defer agents.Close()
	method := http.MethodGet
	if body != nil {
		method = http.MethodPost
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return feature.Call[T](ctx, agents, method, to, path, body)
}

func memberURL(address string) string {
	return "https://" + hostfile.HostPort(address, hostfile.RESTPort)
}

func memberURLs(hosts []string) (urls []string) {
	for _, address := range hosts {
		urls = append(urls, memberURL(address))
	}
	return urls
}

// readMembership returns the members of the cluster, and fails unless that includes those of etcd.
func readMembership(ctx context.Context, c *admin.Client) (admin.Membership, error) {
	membership, err := c.Membership(ctx)
	if err == nil && membership.Error != "" {
		err = errors.New(membership.Error)
	}
	if err != nil {
		return membership, errhint.With(fmt.Errorf("could not read the members from etcd: %w", err),
			"check pghactl list on a member, and that this host can reach the port %d", hostfile.EtcdClientPort)
	}
	return membership, nil
}

// onlyAgents returns the members without the servers of an external etcd, which may have the names of their hosts.
func onlyAgents(members []admin.MemberInfo) (agents []admin.MemberInfo) {
	for _, m := range members {
		m.Etcd, m.EtcdEndpoint, m.EtcdResponding = "", "", false
		if m.Role != "" || m.State != "" {
			agents = append(agents, m)
		}
	}
	return agents
}

func isWitnessMember(m admin.MemberInfo) bool { return cluster.IsWitness(m.Name) && m.Role == "" }

func hostsIn(document api.ClusterDocument) (hosts []string) {
	for _, m := range document.Members {
		hosts = append(hosts, m.Host)
	}
	return hosts
}

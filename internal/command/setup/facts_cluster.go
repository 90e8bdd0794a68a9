package setup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/parallel"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature/pooler"
	"github.com/pgha/pgha/internal/hostfile"
)

// clusterFacts describes the running cluster that a host joins.
type clusterFacts struct {
	membership admin.Membership

	// The other fields are set only on request.
	settings config.Dynamic
	major    int  // of PostgreSQL
	pooler   bool // the members run poolers
}

// observeCluster implements facts.cluster.
func observeCluster(ctx context.Context, h *hostfile.Host, withSettings bool) (f clusterFacts, err error) {
	contacts := h.Clone()
	if err := avoidSuperseded(ctx, contacts); err != nil {
		return f, err
	}
	if withSettings {
		if f, err = queryAgents(ctx, contacts); err != nil {
			return f, err
		}
	}
	err = withCluster(contacts, func(c *admin.Client, _ dcs.Store) (err error) {
		f.membership, err = readMembership(ctx, c)
		return err
	})
	return f, err
}

// avoidSuperseded drops from contacts the hosts that have returned after a recovery and still use the old store, so that
// --join does not take that store for the cluster. It does nothing unless an agent reports a succession.
func avoidSuperseded(ctx context.Context, contacts *hostfile.Host) error {
	hosts := slices.Compact(slices.Sorted(slices.Values(slices.Concat(contacts.Hosts, contacts.Members))))
	var superseded []uint64
	for _, known := range parallel.Map(hosts, func(address string) api.Successions {
		known, _ := call[api.Successions](ctx, contacts, quickTimeout, address, api.SuccessionsPath, nil)
		return known // the host may be lost
	}) {
		for _, s := range known.Successions {
			superseded = append(superseded, s.From.ClusterID)
		}
	}
	if len(superseded) == 0 {
		return nil
	}
	current := parallel.Map(hosts, func(address string) string {
		id, err := storeAt(ctx, contacts, address)
		if err != nil || slices.Contains(superseded, id) {
			return ""
		}
		return address
	})
	contacts.Hosts = slices.DeleteFunc(current, func(address string) bool { return address == "" })
	contacts.Members = nil
	if len(contacts.Hosts) == 0 {
		return errhint.With(errors.New("the cluster has continued in a new etcd, which this host cannot reach"),
			"check pghactl list on the leader, and use the token that pgha-agent init prints there")
	}
	return nil
}

// storeAt returns the ID of the etcd cluster to which the host at address belongs.
func storeAt(ctx context.Context, h *hostfile.Host, address string) (id uint64, err error) {
	one := h.Clone()
	one.Hosts = []string{address}
	one.Members = nil
	err = withCluster(one, func(_ *admin.Client, store dcs.Store) error {
		ctx, cancel := context.WithTimeout(ctx, requestTimeout/2)
		defer cancel()
		snapshot, err := store.Load(ctx)
		id = snapshot.ClusterID
		return err
	})
	return id, err
}

// queryAgents returns the version of PostgreSQL, the pooler and the settings of the running cluster. It adds the members
// that the agents report to contacts.
func queryAgents(ctx context.Context, contacts *hostfile.Host) (f clusterFacts, err error) {
	query := func(address string) runningMember { return queryMember(ctx, contacts, address) }
	members := parallel.Map(contacts.Hosts, query)
	for _, m := range members {
		contacts.SetMembers(append(m.hosts, contacts.Members...))
	}
	var newest runningMember // a standby can keep the old version after a major upgrade
	var errs []error
	for _, m := range append(members, parallel.Map(contacts.Members, query)...) {
		f.pooler = f.pooler || slices.ContainsFunc(m.poolers, func(s pooler.Status) bool { return s.OnMember })
		errs = append(errs, m.err)
		if m.major > newest.major {
			newest = m
		}
	}
	if newest.major == 0 {
		return f, errhint.With(
			fmt.Errorf("could not find a running member of cluster %s:\n%w", contacts.Cluster, errors.Join(errs...)),
			"check pghactl list on a member, and that this host can reach its port %d\n"+
				"for the current token, which has the current hosts, run pgha-agent init on a member", hostfile.RESTPort)
	}
	f.major = newest.major
	if f.settings, _, err = config.ParseDynamic(newest.settings); err != nil {
		return f, errhint.With(fmt.Errorf("the cluster's settings are invalid: %w", err), "run pghactl edit-config")
	}
	return f, nil
}

// runningMember holds the responses of one member.
type runningMember struct {
	hosts    []string
	poolers  []pooler.Status
	major    int // of PostgreSQL; zero if err is set
	settings json.RawMessage
	err      error
}

func queryMember(ctx context.Context, h *hostfile.Host, address string) (m runningMember) {
	var document api.ClusterDocument
	var status struct {
		Version int `json:"server_version"`
	}
	for path, into := range map[string]any{
		"/cluster": &document, "/patroni": &status, "/config": &m.settings, pooler.StatusPath: &m.poolers,
	} {
		body, err := call[json.RawMessage](ctx, h, requestTimeout, address, path, nil)
		if err == nil {
			err = json.Unmarshal(body, into)
		}
		if err != nil {
			return runningMember{err: fmt.Errorf("%s: %w", address, err)}
		}
	}
	m.hosts = hostsIn(document)
	m.major = status.Version / 10000
	if m.major == 0 {
		m.err = fmt.Errorf("%s: PostgreSQL is not running", address)
	}
	return m
}

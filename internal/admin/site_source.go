package admin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/parallel"
	"github.com/pgha/pgha/internal/config"
)

// CompareWithSource is CompareSites for a source whose consensus store is unknown. It looks for the source's agents on
// the hosts of standby_cluster, with the scheme and the port of this cluster's agents. agents must accept any cluster
// name. It returns an error if no agent reports the source's settings, and waits at most slowTimeout for the source.
func (c *Client) CompareWithSource(
	ctx context.Context, state *cluster.State, agents *client.Client,
) (SiteDifferences, error) {
	ctx, cancel := context.WithTimeout(ctx, slowTimeout)
	defer cancel()
	source := New(Options{Agents: agents, Checks: c.opts.Checks})
	type response struct {
		state *cluster.State
		err   error
	}
	// A lost host must leave time for the poolers of one that responds.
	probe, stop := context.WithTimeout(ctx, probeTimeout)
	defer stop()
	responses := parallel.Map(sourceAgents(state), func(m cluster.Member) response {
		found, err := source.readSource(probe, m, state.Initialize.SystemID)
		return response{found, err}
	})
	err := errors.New("standby_cluster names no other host")
	for _, r := range responses {
		if err = r.err; err == nil {
			return CompareSites(ctx, Site{source, r.state}, Site{c, state}, ""), nil
		}
	}
	return SiteDifferences{}, err
}

// sourceAgents returns the presumed agents of the source, which are named by their addresses.
func sourceAgents(state *cluster.State) (agents []cluster.Member) {
	settings, _, _ := config.ParseDynamic(state.Config.Raw) // an invalid one names no source
	members := LeaderFirst(state)
	if settings.StandbyCluster == nil || len(members) == 0 {
		return nil
	}
	own, err := url.Parse(members[0].APIURL)
	if err != nil || own.Port() == "" {
		return nil
	}
	for host := range strings.SplitSeq(settings.StandbyCluster.Host, ",") {
		host = strings.TrimSpace(host)
		address := url.URL{Scheme: own.Scheme, Host: net.JoinHostPort(host, own.Port()), Path: own.Path}
		var m cluster.Member
		m.Name, m.APIURL = address.String(), address.String()
		if host != "" && !slices.ContainsFunc(members, func(o cluster.Member) bool { return o.APIURL == m.APIURL }) {
			agents = append(agents, m)
		}
	}
	return agents
}

// readSource returns a state that has the agent m as its only member, and that agent's dynamic configuration.
func (c *Client) readSource(ctx context.Context, m cluster.Member, systemID string) (*cluster.State, error) {
	status, err := GetPublic[api.Status](ctx, c, m, "/patroni")
	switch {
	case err != nil:
		return nil, err
	case status.Pgha.Version == "": // the settings of a migration differ on purpose
		return nil, fmt.Errorf("the agent at %s does not run pgha", m.APIURL)
	case status.SystemID != systemID:
		return nil, fmt.Errorf("the agent at %s does not report this cluster's system identifier", m.APIURL)
	}
	raw, err := GetPublic[json.RawMessage](ctx, c, m, "/config") // it sends the login if the agent requires one
	if err != nil {
		return nil, fmt.Errorf("could not read the settings at %s: %w", m.APIURL, err)
	}
	m.PghaVersion = status.Pgha.Version
	return &cluster.State{
		Scope: status.Patroni.Scope, Members: []cluster.Member{m}, Config: cluster.Config{Exists: true, Raw: raw},
	}, nil
}

package etcd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
)

// service is one kind of SRV record.
type service struct {
	name   string
	secure bool
	peers  bool // the records name peer ports, which serve the client URLs
}

// services returns the SRV services in lookup order. The first that exists is used (row C-054).
func services() []service {
	return []service{
		{"etcd-client-ssl", true, false},
		{"etcd-client", false, false},
		{"etcd-ssl", true, false},
		{"etcd", false, false},
		{"etcd-server-ssl", true, true},
		{"etcd-server", false, true},
	}
}

// discoverSoon refreshes the endpoints in the background if the last lookup is old. It needs no timer, because requests
// are made every few seconds.
func (s *Store) discoverSoon() {
	if !s.opts.Discover && s.opts.SRV == "" {
		return
	}
	s.mu.Lock()
	due := !s.discovering && time.Since(s.discovered) > discoverInterval
	if due {
		s.discovering, s.discovered = true, time.Now()
	}
	s.mu.Unlock()
	if !due {
		return
	}
	s.spawn(context.Background(), func(ctx context.Context) {
		ctx, cancel := s.bound(ctx)
		defer cancel()
		err := s.discover(ctx)
		if s.opts.Discover {
			_, failure := s.DiscoverMembers(ctx)
			err = errors.Join(err, failure)
		}
		s.mu.Lock()
		s.discovering = false
		if err != nil {
			s.discovered = time.Now().Add(discoverRetryInterval - discoverInterval)
		}
		s.mu.Unlock()
		if err != nil && ctx.Err() == nil {
			s.log.Info("could not discover etcd endpoints", zap.Error(err))
		}
	})
}

// discover adds the endpoints from SRV records.
func (s *Store) discover(ctx context.Context) error {
	if s.opts.SRV == "" {
		return nil
	}
	var errs []error
	for _, svc := range services() {
		name := svc.name
		if s.opts.SRVSuffix != "" {
			name += "-" + s.opts.SRVSuffix
		}
		records, err := s.opts.LookupSRV(ctx, name, "tcp", s.opts.SRV)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		added := 0
		for _, r := range records {
			t := target{net.JoinHostPort(strings.TrimSuffix(r.Target, "."), strconv.Itoa(int(r.Port))), svc.secure}
			targets := []target{t}
			if svc.peers {
				if targets, err = s.queryPeer(ctx, t); err != nil {
					errs = append(errs, err)
					continue
				}
			}
			for _, t := range targets {
				if err := s.addEndpoint(t, true); err != nil {
					return err
				}
				added++
			}
		}
		if added > 0 {
			return nil
		}
	}
	return fmt.Errorf("could not look up the SRV records of %q: %w", s.opts.SRV, errors.Join(errs...))
}

// queryPeer requests the client URLs of all members from a peer port.
func (s *Store) queryPeer(ctx context.Context, peer target) ([]target, error) {
	cfg, err := s.opts.TLS.clientTLS()
	if err != nil {
		return nil, err
	}
	transport := &http.Transport{
		TLSClientConfig: cfg,
		DialContext: func(ctx context.Context, _, address string) (net.Conn, error) {
			return s.opts.Dial(ctx, address)
		},
	}
	defer transport.CloseIdleConnections()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, peer.String()+"/members", nil)
	if err != nil {
		return nil, err
	}
	resp, err := (&http.Client{Transport: transport}).Do(req)
	if err != nil {
		return nil, err
	}
	defer func() { _ = resp.Body.Close() }() // read-only
	body, err := io.ReadAll(io.LimitReader(resp.Body, 1<<20))
	if err != nil {
		return nil, err
	}
	var members []struct {
		ClientURLs []string `json:"clientURLs"`
	}
	if err := json.Unmarshal(body, &members); err != nil {
		return nil, fmt.Errorf("could not parse the member list of %s: %w", peer.address, err)
	}
	var out []target
	for _, m := range members {
		for _, u := range m.ClientURLs {
			if t, err := parseEndpoint(u, s.opts.Protocol, s.opts.DefaultPort); err == nil {
				out = append(out, t)
			}
		}
	}
	return out, nil
}

// DiscoverMembers adds the client URLs of the etcd voters and drops discovered endpoints that are no longer listed.
// Configured endpoints are always kept. It returns the client addresses of all members, including learners.
func (s *Store) DiscoverMembers(ctx context.Context) (addresses []string, _ error) {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	resp, err := hedge(ctx, s, "could not list etcd members", func(
		ctx context.Context, e *endpoint,
	) (*pb.MemberListResponse, error) {
		resp, err := e.cluster.MemberList(ctx, &pb.MemberListRequest{})
		if err != nil {
			return nil, err
		}
		return resp, s.checkCluster(e, resp.Header.GetClusterId())
	})
	if err != nil {
		return nil, err
	}
	var named []target
	for _, m := range resp.Members {
		for _, u := range m.ClientURLs {
			t, err := parseEndpoint(u, s.opts.Protocol, s.opts.DefaultPort)
			// An advertised loopback address is reachable only from the same host.
			if err != nil || loopback(t.address) && !s.anyLoopback() {
				continue
			}
			addresses = append(addresses, t.address)
			if !m.IsLearner {
				named = append(named, t)
			}
		}
	}
	if len(named) == 0 || !s.opts.Discover {
		return addresses, nil
	}
	for _, t := range named {
		if err := s.addEndpoint(t, true); err != nil {
			return nil, err
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.order = slices.DeleteFunc(s.order, func(e *endpoint) bool {
		drop := e.discovered && !slices.Contains(named, e.target)
		if drop {
			s.unlisted = append(s.unlisted, e)
		}
		return drop
	})
	return addresses, nil
}

// anyLoopback reports whether any configured endpoint is a loopback address.
func (s *Store) anyLoopback() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.ContainsFunc(s.order, func(e *endpoint) bool { return !e.discovered && loopback(e.target.address) })
}

func loopback(address string) bool {
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		return false
	}
	if host == "localhost" {
		return true
	}
	ip := net.ParseIP(host)
	return ip != nil && (ip.IsLoopback() || ip.IsUnspecified())
}

package cluster

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/api/memberkey"
)

// Response is the response to a REST request.
type Response struct {
	Code int
	Body string
}

// HTTP sends a request to the member's agent. A non-nil body is sent as JSON. A response from the stand-in is an error,
// so that a test that waits for a restarted agent does not continue too early.
func (m *Member) HTTP(ctx context.Context, method, path string, body any) (Response, error) {
	var data []byte
	if body != nil {
		var err error
		if data, err = json.Marshal(body); err != nil {
			return Response{}, fmt.Errorf("%s %s: %w", method, path, err)
		}
	}
	request, err := http.NewRequestWithContext(ctx, method, "http://"+m.API()+path, bytes.NewReader(data))
	if err != nil {
		return Response{}, fmt.Errorf("%s %s: %w", method, path, err)
	}
	if method != http.MethodGet {
		request.SetBasicAuth(APIUser, APIPassword)
	}
	dial := m.c.restDialer(method)
	if strings.HasPrefix(path, "/pgha/") && (method != http.MethodGet || path == "/pgha/backup" || path == "/pgha/doctor") {
		proof := memberkey.New(replicationPassword, m.c.Options.Scope).Sign(method, request.URL.RequestURI(), data)
		request.Header.Set(memberkey.Header, proof)
		dial = m.c.restDialer(http.MethodPost) // with the member's certificate
	}
	client := http.Client{Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}
	response, err := client.Do(request)
	if err != nil {
		return Response{}, err
	}
	defer func() { _ = response.Body.Close() }() // the body is read below
	if response.Header.Get("Pgha-Stand-In") != "" {
		return Response{}, fmt.Errorf("%s %s: only the stand-in of %s responds", method, path, m.Name)
	}
	text, err := io.ReadAll(response.Body)
	if err != nil {
		return Response{}, fmt.Errorf("%s %s: %w", method, path, err)
	}
	return Response{response.StatusCode, string(text)}, nil
}

// Code returns the status of a GET request, or 0 if there is no response within half a second.
func (m *Member) Code(ctx context.Context, path string) int {
	ctx, cancel := context.WithTimeout(ctx, 500*time.Millisecond)
	defer cancel()
	response, err := m.HTTP(ctx, http.MethodGet, path, nil)
	if err != nil {
		return 0
	}
	return response.Code
}

// Status is the part of GET /patroni that tests use.
type Status struct {
	State            string `json:"state"`
	Role             string `json:"role"`
	Timeline         int    `json:"timeline"`
	ReplicationState string `json:"replication_state"`
	ClusterUnlocked  bool   `json:"cluster_unlocked"`
	Pause            bool   `json:"pause"`
	PendingRestart   bool   `json:"pending_restart"`
	SystemID         string `json:"database_system_identifier"`
	SyncStandby      bool   `json:"sync_standby"`
	QuorumStandby    bool   `json:"quorum_standby"`
	DCSLastSeen      int64  `json:"dcs_last_seen"` // by the agent's clock
	WAL              struct {
		Replayed uint64 `json:"replayed_location"`
	} `json:"xlog"`
}

// Status requests GET /patroni.
func (m *Member) Status(ctx context.Context) (Status, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	response, err := m.HTTP(ctx, http.MethodGet, "/patroni", nil)
	if err != nil {
		return Status{}, err
	}
	var s Status
	if err := json.Unmarshal([]byte(response.Body), &s); err != nil {
		return Status{}, fmt.Errorf("status of %s: %w: %.200s", m.Name, err, response.Body)
	}
	return s, nil
}

// Why returns the body of GET /pgha/why, or the error as text, for diagnostics.
func (m *Member) Why(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	response, err := m.HTTP(ctx, http.MethodGet, "/pgha/why", nil)
	if err != nil {
		return "no response: " + err.Error()
	}
	return response.Body
}

// ListedMember is a row of GET /cluster.
type ListedMember struct {
	Name     string `json:"name"`
	Role     string `json:"role"`
	State    string `json:"state"`
	Timeline int    `json:"timeline"`
	Lag      any    `json:"lag"`
}

// List returns GET /cluster from the first member that responds.
func (c *Cluster) List(ctx context.Context) ([]ListedMember, error) {
	var last error
	for _, m := range c.Members {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		response, err := m.HTTP(ctx, http.MethodGet, "/cluster", nil)
		cancel()
		if err != nil {
			last = err
			continue
		}
		var body struct {
			Members []ListedMember `json:"members"`
		}
		if err := json.Unmarshal([]byte(response.Body), &body); err != nil {
			last = fmt.Errorf("list: %w: %.200s", err, response.Body)
			continue
		}
		return body.Members, nil
	}
	return nil, fmt.Errorf("list: no member responded: %w", last)
}

// DSN returns the superuser's connection string for this member.
func (m *Member) DSN() string { return m.c.dsn(m.PG()) }

func (c *Cluster) dsn(hosts string) string {
	return fmt.Sprintf("postgres://%s:%s@%s/postgres?%s", c.Options.ClientUser, superuserPassword, hosts, c.SSLParameters())
}

// ReplicationDSN returns a connection string for a WAL receiver with the given application_name.
func (m *Member) ReplicationDSN(name string) string {
	return fmt.Sprintf("postgres://replicator:%s@%s/postgres?%s&application_name=%s",
		replicationPassword, m.PG(), m.c.SSLParameters(), url.QueryEscape(name))
}

// connect opens a client session; dsn may name several hosts.
func (c *Cluster) connect(ctx context.Context, dsn string, timeout time.Duration, tune func(*pgx.ConnConfig)) (*pgx.Conn, error) {
	config, err := pgx.ParseConfig(dsn)
	if err != nil {
		return nil, fmt.Errorf("connect: %w", err)
	}
	config.ConnectTimeout = timeout
	config.DialFunc = c.Dial
	if tune != nil {
		tune(config)
	}
	return pgx.ConnectConfig(ctx, config)
}

// LocalCode is like Code but connects from the member's namespace, so partitions do not affect it.
func (m *Member) LocalCode(ctx context.Context, path string) int {
	ctx, cancel := context.WithTimeout(ctx, 500*time.Millisecond)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+m.API()+path, nil)
	if err != nil {
		return 0
	}
	client := http.Client{Transport: &http.Transport{DialContext: m.localDial, DisableKeepAlives: true}}
	response, err := client.Do(request)
	if err != nil {
		return 0
	}
	_ = response.Body.Close() // only the status is needed
	return response.StatusCode
}

func (m *Member) localDial(ctx context.Context, network, address string) (net.Conn, error) {
	if m.host == nil {
		return (&net.Dialer{}).DialContext(ctx, network, address)
	}
	return m.host.ns.dial(ctx, network, address)
}

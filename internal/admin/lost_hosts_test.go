package admin

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// silentAddress returns an address on loopback at which connections time out, because its listen queue is full.
func silentAddress(t *testing.T) string {
	t.Helper()
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	must(t, err)
	t.Cleanup(func() { _ = unix.Close(fd) })
	must(t, unix.Bind(fd, &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}))
	must(t, unix.Listen(fd, 0))
	bound, err := unix.Getsockname(fd)
	must(t, err)
	address := fmt.Sprint("127.0.0.1:", bound.(*unix.SockaddrInet4).Port)
	conn, err := net.Dial("tcp", address)
	must(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	return address
}

// leaseStore is a store with one healthy server, and with leases whose ID is their remaining time in seconds.
type leaseStore struct{ Store }

func (leaseStore) Members(context.Context) []dcs.StoreMember {
	return []dcs.StoreMember{{Name: "etcd", Endpoint: "etcd:2379", Healthy: true, Leader: true}}
}

func (leaseStore) LeaseRemaining(_ context.Context, id election.LeaseID) (time.Duration, error) {
	return time.Duration(id) * time.Second, nil
}

func TestObserveLost_NeedsALapsedLeaseAndNoReply(t *testing.T) {
	const renewed, lapsed = 29, 20
	hung, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer hung.Close()
	silent, slow := silentAddress(t), hung.Addr().String()
	agents, err := client.New(client.Options{})
	must(t, err)
	defer agents.Close()
	member := func(name, address string, lease election.LeaseID) (m cluster.Member) {
		m.Name, m.APIURL, m.PghaVersion, m.Lease = name, "http://"+address+"/patroni", "1", lease
		return m
	}
	patroni := member("a", silent, lapsed)
	patroni.PghaVersion = ""
	for name, tt := range map[string]struct {
		members []cluster.Member
		want    bool
	}{
		"lost":               {[]cluster.Member{member("a", silent, lapsed)}, true},
		"distant":            {[]cluster.Member{member("a", silent, renewed)}, false},
		"frozen":             {[]cluster.Member{member("a", slow, lapsed)}, false},
		"Patroni":            {[]cluster.Member{patroni}, false},
		"lost, and distant":  {[]cluster.Member{member("a", silent, lapsed), member("b", silent, renewed)}, false},
		"lost, and one slow": {[]cluster.Member{member("a", silent, lapsed), member("b", slow, renewed)}, false},
	} {
		state := cluster.Decode(dcs.Snapshot{KVs: []dcs.KV{{Key: dcs.KeyConfig, Value: []byte(`{"ttl": 30}`)}}}, "demo")
		state.Members = tt.members
		c := New(Options{Agents: agents, Store: leaseStore{}})
		o, conclusive := c.observeLost(t.Context(), leaseStore{}, cluster.Observation{State: state})
		if conclusive != tt.want {
			t.Errorf("%s: conclusive is %t, want %t", name, conclusive, tt.want)
		}
		err := c.UnlessLost(t.Context(), state, tt.members[0]).Err()
		if errors.Is(err, context.DeadlineExceeded) != strings.HasPrefix(name, "lost") {
			t.Errorf("%s: the context of the first member has the error %v", name, err)
		}
		isDown := func(p cluster.Problem) bool { return p.Code == problem.HostDown }
		if conclusive && !slices.ContainsFunc(cluster.Diagnose(o).Problems, isDown) {
			t.Errorf("%s: the host is not reported: %+v", name, o)
		}
	}
}

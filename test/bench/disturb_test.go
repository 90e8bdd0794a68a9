package main

import (
	"errors"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/test/benchreport"
	"github.com/pgha/pgha/test/cluster"
)

func TestCampaign_RepeatsOnlyMissingRunsAndPublishesFailures(t *testing.T) {
	c := &campaign{
		o:   options{runs: 1, jobs: 5, disturbances: disturbances()},
		all: []*series{{contender: pgha}, {contender: patroni}}, started: time.Now(),
	}
	c.plan()
	for _, task := range c.queue {
		var err error
		if task.row.name == "boot" && task.series.contender == patroni {
			err = errors.New("no leader")
		}
		c.record(t.Context(), task, impact{Row: task.row.name}, err)
	}
	c.queue = nil
	c.plan()
	if len(c.queue) != 1 || c.complete() {
		t.Fatalf("%d runs are missing, complete: %t; want only the failed one", len(c.queue), c.complete())
	}
	run := impact{Row: "boot", Promotions: 2, Lost: 3, Acked: 9}
	run.Clients[2] = clientImpact{Outage: 7 * time.Second, Recovery: time.Second, Errors: 4, SessionLost: true}
	run.Clients[0].Stuck = true
	c.record(t.Context(), c.queue[0], run, nil)
	root := copyDocuments(t)
	if err := c.publish(root); err != nil || !c.complete() || !c.all[1].Unsafe {
		t.Fatalf("error: %v, complete: %t, unsafe: %t", err, c.complete(), c.all[1].Unsafe)
	}
	for _, want := range []string{
		"| 7.0 (7.0) | 0.0 (0.0) |\n", "| 1.0 (1.0) | 0.0 (0.0) |\n", "| Patroni | 1 | 2 | 0 / 1 | 0 / 4 | 3 of 9 |",
		"boot, Patroni: no leader", "up to 5 clusters", "| Patroni | stuck (stuck) |",
	} {
		if !strings.Contains(read(t, root, benchreport.ResultsPage), want) {
			t.Errorf("the page lacks %q", want)
		}
	}
	power := slices.IndexFunc(c.all[0].Runs, func(run impact) bool { return run.Row == "power" })
	for i, seconds := range []time.Duration{6, 4, 7, 5} {
		c.all[0].Runs[power].Clients[i].Outage = seconds * time.Second
	}
	if err := c.publish(root); err != nil {
		t.Fatal(err)
	}
	for _, page := range []string{"README.md", "docs/performance.md"} {
		if text := read(t, root, page); !strings.Contains(text, "loses power | 4.0 to 7.0 | 0.0 |") {
			t.Errorf("%s lacks the range of the clients' outages:\n%s", page, text)
		}
	}
}

func TestClientImpact_RecoveryIncludesASecondOutage(t *testing.T) {
	const ms = time.Millisecond
	c := &client{drops: []time.Duration{50 * ms, 300 * ms, 13300 * ms}}
	for _, at := range []time.Duration{100, 200, 10000, 10100, 13000, 13100} {
		c.acks = append(c.acks, cluster.Ack{Received: at * ms})
	}
	want := clientImpact{Outage: 9800 * ms, Recovery: 4000 * ms, Errors: 1}
	if got := c.impact(250*ms, 9000*ms, 13200*ms); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestLibpqDialer_SetsTheSocketOptions(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	parameters := map[string]string{"tcp_user_timeout": "4000", "keepalives_idle": "2", "application_name": "a"}
	dialer, err := libpqDialer(parameters)
	if err != nil || len(parameters) != 1 {
		t.Fatalf("error: %v, parameters for the server: %v", err, parameters)
	}
	conn, err := dialer.Dial("tcp", listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	socket, err := conn.(*net.TCPConn).File()
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()
	for option, want := range map[int]int{unix.TCP_USER_TIMEOUT: 4000, unix.TCP_KEEPIDLE: 2} {
		if got, err := unix.GetsockoptInt(int(socket.Fd()), unix.IPPROTO_TCP, option); got != want {
			t.Errorf("option %d is %d, want %d; error: %v", option, got, want, err)
		}
	}
}

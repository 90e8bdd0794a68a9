package client

import (
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/restapi"
)

func isMisdirected(err error) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && e.Kind == KindMisdirected
}

func TestTarget_OtherAgentRefusesEveryRequest(t *testing.T) {
	url, ctx := serve(t, newAgent(), nil), t.Context() // member b of cluster demo
	for _, tt := range []struct{ cluster, member, want string }{
		{"demo", "c", "the agent at this address is member b, not c"},
		{"shop", "b", "the agent at this address belongs to cluster demo, not shop"},
		{"shop", "", "the agent at this address belongs to cluster demo, not shop"},
	} {
		c, to := newClient(t, Options{Scope: tt.cluster}), Target{tt.member, url}
		heartbeats := c.Heartbeats(time.Second)
		defer heartbeats.Close()
		errs := map[string]error{"failsafe": c.Failsafe(ctx, to, api.FailsafeRequest{}).Err}
		_, errs["status"] = c.Peer(ctx, to)
		_, errs["health check"] = c.Do(ctx, http.MethodGet, to, "/replica", nil)
		_, errs["restart"] = c.Do(ctx, http.MethodPost, to, "/restart", nil)
		_, errs["stream"] = c.Stream(ctx, to, "/pgha/files", nil)
		_, errs["heartbeat"] = heartbeats.Send(ctx, to, api.HeartbeatQuery{})
		_, _, errs["caught up"] = c.CaughtUp(ctx, to, 1, 0)
		for name, err := range errs {
			if !isMisdirected(err) || !strings.Contains(err.Error(), tt.want) {
				t.Errorf("%s for %+v: got %v", name, tt, err)
			}
			if tt.member != "" && !strings.Contains(errhint.Of(err), "restapi.connect_address on "+tt.member) {
				t.Errorf("%s for %+v: the hint is %q", name, tt, errhint.Of(err))
			}
		}
	}
}

func TestTarget_RecipientServesRequest(t *testing.T) {
	url := serve(t, newAgent(), nil)
	for _, to := range []api.Recipient{{Cluster: "demo", Member: "b"}, {Cluster: "/demo/"}, {Member: "b"}, {}} {
		if _, err := newClient(t, Options{Scope: to.Cluster}).Peer(t.Context(), Target{to.Member, url}); err != nil {
			t.Errorf("%+v: %v", to, err)
		}
	}
}

func TestPeer_RejectsStatusOfAnotherPatroni(t *testing.T) {
	patroni := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, `{"state":"running","patroni":{"version":"4.0.4","scope":"demo","name":"b"}}`)
	}))
	defer patroni.Close()
	c := newClient(t, Options{Scope: "demo"})
	if _, err := c.Peer(t.Context(), Target{"c", patroni.URL}); !isMisdirected(err) {
		t.Errorf("the status of b was taken for that of c: %v", err)
	}
	if _, err := c.Peer(t.Context(), Target{"b", patroni.URL}); err != nil {
		t.Error(err)
	}
}

// The request waits in the socket, as it does while an agent is suspended.
func TestTarget_AbandonedChangeIsDropped(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	conn, err := net.Dial("tcp", listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	_, _ = io.WriteString(conn, "POST /restart HTTP/1.1\r\nHost: b\r\n"+api.RecipientHeader+": member=b\r\n\r\n")
	_ = conn.(*net.TCPConn).CloseWrite() // the server cannot tell that from Close
	serve(t, newAgent(), func(o *restapi.Options) { o.Listeners = []net.Listener{listener} })
	if response, err := io.ReadAll(conn); !strings.HasPrefix(string(response), "HTTP/1.1 408 ") {
		t.Errorf("got %q, %v", response, err)
	}
}

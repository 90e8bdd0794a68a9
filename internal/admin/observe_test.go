package admin

import (
	"crypto/tls"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// Whatever listens at a member's address, the incident quotes the error, and names a cause only if its type does.
func TestInspect_ShowsErrorOfAgent(t *testing.T) {
	serve := func(settings *tls.Config, handler http.HandlerFunc) string {
		s := httptest.NewUnstartedServer(handler)
		s.Config.ErrorLog, s.TLS = log.New(io.Discard, "", 0), settings
		s.StartTLS()
		t.Cleanup(s.Close)
		return s.URL
	}
	raw := func(response string) string {
		return serve(nil, func(w http.ResponseWriter, _ *http.Request) {
			if conn, _, err := http.NewResponseController(w).Hijack(); err == nil {
				_, _ = io.WriteString(conn, response)
				_ = conn.Close()
			}
		})
	}
	required := func(version uint16) string {
		return serve(&tls.Config{ClientAuth: tls.RequireAnyClientCert, MaxVersion: version}, http.NotFound)
	}
	agents, err := client.New(client.Options{Insecure: true})
	if err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		url          string
		code         problem.Code
		text, remedy string
	}{
		{required(tls.VersionTLS13), problem.LoginFailed, "certificate required", "ctl.certfile"},
		{required(tls.VersionTLS12), problem.ConnectionFailed, "handshake failure", "read the log"},
		{raw(""), problem.ConnectionFailed, "closed without a response", "read the log"},
		{raw("SSH-2.0\r\n"), problem.ConnectionFailed, "SSH-2.0", "read the log"},
		{raw("HTTP/1.0 200 OK\r\n\r\n<html>"), problem.ConnectionFailed, "could not decode", "read the log"},
		{serve(nil, http.NotFound), problem.ConnectionFailed, "404 page not found", "read the log"},
	} {
		state := &cluster.State{Snapshot: dcs.Snapshot{KVs: []dcs.KV{{Key: "other"}}}}
		state.Members = []cluster.Member{{Member: election.Member{
			Name: "a", APIURL: tt.url, PghaVersion: "1", State: election.StateRunning,
		}}}
		found := false
		view := New(Options{Agents: agents}).Inspect(t.Context(), state)
		for _, p := range view.Incidents {
			found = found || p.Code == tt.code && strings.Contains(p.Summary, tt.text) && strings.Contains(p.Remedy, tt.remedy)
		}
		if !found {
			t.Errorf("got %+v, want %s with %q and %q", view.Incidents, tt.code, tt.text, tt.remedy)
		}
	}
}

func TestReachOfConnection_UnknownErrorIsNoTimeout(t *testing.T) {
	if got := reachOfConnection(&net.OpError{Op: "dial", Err: io.ErrNoProgress}); got != cluster.Failed {
		t.Errorf("got %d", got)
	}
}

package client

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/memberkey"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/restapi"
)

func TestCredentials_AreSentOnlyWhereNeeded(t *testing.T) {
	var last atomic.Pointer[http.Header]
	stranger := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { last.Store(&r.Header) }))
	defer stranger.Close()
	c := newClient(t, Options{Username: "u", Password: "p", MemberKeys: memberkey.New("replication", "demo")})
	heartbeats := c.Heartbeats(c.opts.Timeout)
	defer heartbeats.Close()
	ctx, url := t.Context(), stranger.URL
	for name, r := range map[string]struct {
		send            func()
		password, proof bool
	}{
		"probe":          {func() { _, _ = c.Peer(ctx, AnyMemberAt(url)) }, false, false},
		"read":           {func() { _, _ = c.Do(ctx, "GET", AnyMemberAt(url), "/pgha/why", nil) }, false, false},
		"duplicate name": {func() { _, _ = c.Peer(ctx, AnyMemberAt(url+"/patroni?"+api.DuplicateNameQuery+"x")) }, false, true},
		"heartbeat":      {func() { _, _ = heartbeats.Send(ctx, AnyMemberAt(url), api.HeartbeatQuery{}) }, false, true},
		"caught up":      {func() { _, _, _ = c.CaughtUp(ctx, AnyMemberAt(url), 1, 0) }, false, true},
		"member check":   {func() { _, _ = c.RejectsMember(ctx, AnyMemberAt(url)) }, false, true},
		"restart":        {func() { _, _ = c.Do(ctx, "POST", AnyMemberAt(url), "/restart", nil) }, true, false},
		"failsafe":       {func() { c.Failsafe(ctx, Target{APIURL: url}, api.FailsafeRequest{}) }, true, true},
		"protected read": {func() { _, _ = c.DoAuthorized(ctx, "GET", AnyMemberAt(url), "/pgha/backup", nil) }, true, true},
	} {
		last.Store(nil)
		r.send()
		h := *last.Load()
		if password, proof := h.Get("Authorization") != "", h.Get(memberkey.Header) != ""; password != r.password || proof != r.proof {
			t.Errorf("%s: sent the password: %t, sent a proof: %t", name, password, proof)
		}
	}
}

func TestMemberProof_IsAcceptedOnlyWithSamePassword(t *testing.T) {
	ring, a := memberkey.New("replication", "demo"), newAgent()
	a.failsafe = func(api.FailsafeRequest) (api.Reply, pgstate.LSN) { return api.FailsafeAccepted(), 0 }
	url := serve(t, a, func(o *restapi.Options) { o.MemberKeys, o.Username, o.Password = ring, "u", "p" })
	for keys, want := range map[*memberkey.Ring]bool{ring: true, memberkey.New("other", "demo"): false} {
		c := newClient(t, Options{MemberKeys: keys})
		rejected, err := c.RejectsMember(t.Context(), AnyMemberAt(url))
		promise := c.Failsafe(t.Context(), Target{APIURL: url}, api.FailsafeRequest{Name: "a", Extra: api.FailsafeExtra{TTLMillis: 1}})
		if err != nil || rejected == want || promise.Accepted != want {
			t.Errorf("same password %t: got rejected %t, error %v, promise %+v", want, rejected, err, promise)
		}
	}
}

type fixedResponse struct {
	code int
	body string
}

func (f fixedResponse) RoundTrip(*http.Request) (*http.Response, error) {
	return &http.Response{
		StatusCode: f.code, Header: http.Header{"Lsn": {f.body}}, Body: io.NopCloser(strings.NewReader(f.body)),
	}, nil
}

// No response may cause a panic, and only the exact ones count as a promise or as caught up.
func FuzzResponses(f *testing.F) {
	f.Add(200, "Accepted")
	f.Add(200, `{"caught_up":true,"received_location":1e99,"at":5,"revision":1}`)
	f.Add(503, "<html><p>Message: <p>&#x0;</p")
	f.Fuzz(func(t *testing.T, code int, body string) {
		const url = "http://192.0.2.1:8008"
		c := newClient(t, Options{})
		heartbeats := c.Heartbeats(0)
		c.http.Transport, heartbeats.http.Transport = fixedResponse{code, body}, fixedResponse{code, body}
		if c.Failsafe(t.Context(), Target{APIURL: url}, api.FailsafeRequest{}).Accepted != (code == 200 && body == "Accepted") {
			t.Error("wrong promise")
		}
		_, caughtUp, _ := c.CaughtUp(t.Context(), AnyMemberAt(url), 1, 0)
		_, err := heartbeats.Send(t.Context(), AnyMemberAt(url), api.HeartbeatQuery{})
		if code != http.StatusOK && (caughtUp || err == nil) {
			t.Errorf("status %d counted as a success", code)
		}
	})
}

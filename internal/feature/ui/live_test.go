package ui

import (
	"bufio"
	"context"
	"html"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/memory"
)

// followAs opens an event stream. The result reads it until a line contains a text, and returns what it has read.
func (s *site) followAs(v visitor, view string) (until func(text string) string, stop func()) {
	resp := s.open(v, Path+"/events/"+view, nil) //nolint:bodyclose // stop closes it
	lines := bufio.NewScanner(resp.Body)
	return func(text string) string {
		s.t.Helper()
		var read strings.Builder
		for lines.Scan() {
			if read.WriteString(lines.Text()); strings.Contains(lines.Text(), text) {
				return read.String()
			}
		}
		s.t.Fatalf("the stream of %s ended without %q: %v", view, text, lines.Err())
		return ""
	}, func() { resp.Body.Close() }
}

func (s *site) follow(view string) (until func(text string) string, stop func()) {
	return s.followAs(visitor{}, view)
}

// A new view is tested here without further work.
func TestEvents_EveryViewShowsTrouble(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	v := s.signIn()
	s.put(dcs.MemberKey("c"), strings.Replace(newFixture("a", "b", "c").keys[dcs.MemberKey("c")], "{",
		`{"api_url":"http://127.0.0.1:`+failingPort(t)+`/patroni",`, 1))
	streams := map[string]func(string) string{}
	for name, view := range s.views {
		until, stop := s.followAs(v, name)
		defer stop()
		streams[name] = until
		until(`/ui` + view.path + `">c</a>`)
	}
	s.put(dcs.KeyLeader, "gone")
	for _, until := range streams {
		until("eader gone is not responding")
	}
	s.uiSide.SetFaults(memory.Faults{Partition: true})
	for name, until := range streams {
		if s.views[name].fromAgents {
			until(`id="no-store"`)
			continue
		}
		until(`critical shown"`)
		until("</section>")
		if rest := until("event: "); strings.Contains(rest, "<") {
			t.Errorf("the stale view %s still has %s", name, rest)
		}
	}
}

// failingPort returns a port on which connections end at once.
func failingPort(t *testing.T) string {
	server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }))
	t.Cleanup(server.Close)
	return strings.TrimPrefix(server.URL, "http://127.0.0.1:")
}

func TestEvents_FormNoticesAnotherLeader(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	v := s.signIn()
	until, stop := s.followAs(v, streamOf(s.do(v, Path+"/actions/switchover?member=b", nil)))
	defer stop()
	if strings.Contains(until("event: alive"), "outdated") {
		t.Error("the form is outdated from the start")
	}
	s.put(dcs.KeyLeader, "b")
	until("The leader has changed")
}

// streamOf returns the view and the query of a page's stream.
func streamOf(page response) string {
	return html.UnescapeString(regexp.MustCompile(`data-events="/ui/events/([^"]*)"`).FindStringSubmatch(page.body)[1])
}

func TestFeed_DiscardsTheResultOfAnotherState(t *testing.T) {
	f := newFeed[string](zap.NewNop(), time.Minute)
	if got, _ := f.get(t.Context(), "a", func(context.Context) string { return "a leads" }); *got != "a leads" {
		t.Errorf("got %q", *got)
	}
	hang := func(ctx context.Context) string {
		<-ctx.Done()
		return "canceled"
	}
	impatient, cancel := context.WithCancel(t.Context())
	cancel()
	if got, _ := f.get(impatient, "b", hang); got != nil {
		t.Errorf("got %q for another key", *got)
	}
	if got, _ := f.get(t.Context(), "c", func(context.Context) string { return "c leads" }); *got != "c leads" {
		t.Errorf("got %q after a load that hangs", *got)
	}
	f.mu.Lock()
	f.loaded = f.loaded.Add(-2 * f.maxAge)
	f.mu.Unlock()
	if got, _ := f.get(impatient, "c", hang); got != nil {
		t.Errorf("got the old result %q", *got)
	}
}

func TestEvents_FollowTheStore(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	until, stop := s.follow("overview")
	defer stop()
	until("<h1>a accepts writes")
	next := newFixture("b", "a", "c")
	for _, key := range []string{dcs.KeyLeader, dcs.MemberKey("a"), dcs.MemberKey("b")} {
		s.put(key, next.keys[key])
	}
	until("<h1>b accepts writes")
	s.uiSide.SetFaults(memory.Faults{Partition: true})
	until("Agent a last reached the consensus store")
	until("hero critical")
	s.want(s.do(s.signIn(), Path+"/actions/pause", nil), http.StatusServiceUnavailable, "cannot read the consensus store")
	s.uiSide.SetFaults(memory.Faults{})
	until("<h1>b accepts writes")
}

func TestMonitor_StopsWhenNoPageIsOpen(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	until, stop := s.follow("members")
	until("streaming")
	eventually(t, "a read of the store", func() bool { return s.uiSide.loads.Load() > 0 })
	stop()
	// A running monitor reads the store once per reportInterval.
	loads, last := int64(0), time.Now()
	eventually(t, "the reads to end", func() bool {
		if n := s.uiSide.loads.Load(); n != loads {
			loads, last = n, time.Now()
		}
		return time.Since(last) > 2*reportInterval
	})
	until, stop = s.follow("members")
	defer stop()
	until("streaming")
}

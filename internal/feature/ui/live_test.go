package ui

import (
	"bufio"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/memory"
)

// follow opens an event stream. The result reads it until a line contains a text.
func (s *site) follow(view string) (until func(text string), stop func()) {
	resp := s.open(visitor{}, Path+"/events/"+view, nil) //nolint:bodyclose // stop closes it
	lines := bufio.NewScanner(resp.Body)
	return func(text string) {
		s.t.Helper()
		for lines.Scan() {
			if strings.Contains(lines.Text(), text) {
				return
			}
		}
		s.t.Fatalf("the stream ended without %q: %v", text, lines.Err())
	}, func() { resp.Body.Close() }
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
	until("This page is stale: agent a last reached the consensus store")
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

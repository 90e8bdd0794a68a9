package cluster

import (
	"encoding/json"
	"strings"
	"testing"
	"time"
)

func TestEvent_MatchesOnlyItsField(t *testing.T) {
	const (
		decision  = `2027-01-04 04:30:54,856 INFO: decision changed {"rule": "member.clone", "reason": "not member.follow: {\"a\"}"}`
		completed = `2027-01-04 04:30:54,856 INFO: job completed {"job": "clone", "took": "1s"}`
	)
	for _, tt := range []struct {
		event Event
		line  string
		want  bool
	}{
		{Rule("member.clone"), decision, true},
		{Rule("member.clone").With("NOT member"), decision, true},
		{Rule("member.clone").With("empty"), decision, false},
		{Rule("member.follow"), decision, false},
		{Rule("member.cl"), decision, false},
		{Problem("member.clone"), decision, false},
		{JobCompleted("clone"), completed, true},
		{JobCompleted("rewind"), completed, false},
		{JobStarted("clone"), completed, false},
	} {
		if got := tt.event.matches(tt.line); got != tt.want {
			t.Errorf("%s in %s = %t, want %t", tt.event, tt.line, got, tt.want)
		}
	}
}

func TestAgentStatus_Readiness(t *testing.T) {
	for body, want := range map[string]bool{
		`{"pgha": {"config_revision": 7}}`:                                 true,
		`{"pgha": {"config_revision": 6}}`:                                 false,
		`{"pgha": {"config_revision": 7}, "sync": {"applied": "yes"}}`:     true,
		`{"pgha": {"config_revision": 7}, "sync": {"applied": "unknown"}}`: false,
		`{"loop": {"problems": [{"code": "dynamic_config_rejected"}]}}`:    true,
		`{"loop": {"problems": [{"code": "no_fault_tolerance"}]}}`:         false,
		`{"pause": true}`: true,
	} {
		var status agentStatus
		if err := json.Unmarshal([]byte(body), &status); err != nil {
			t.Fatal(err)
		}
		if err := status.check(7); (err == nil) != want {
			t.Errorf("%s: got %v, want ready = %t", body, err, want)
		}
	}
}

func TestLoad_NamesOverload(t *testing.T) {
	for l, want := range map[load]bool{{20 * time.Millisecond, 0.6}: false, {time.Second, 0}: true, {0, 0.99}: true} {
		if strings.Contains(l.String(), "OVERLOADED") != want {
			t.Errorf("got %q, want overloaded = %t", l, want)
		}
	}
}

package config

import (
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

func TestParseDynamic_FailoverSettings(t *testing.T) {
	const ms = time.Millisecond
	for _, tt := range []struct {
		name, text      string
		failoverTimeout time.Duration
		timeOnly        bool
		warning         string // prefix of the warning
	}{
		{"nothing given", `{}`, 3000 * ms, false, ""},
		{"null is not given", `{"pgha":null}`, 3000 * ms, false, ""},
		{"nulls inside", `{"pgha":{"failover_method":null,"failover_timeout":null}}`, 3000 * ms, false, ""},
		{"seconds", `{"pgha":{"failover_timeout":1.5}}`, 1500 * ms, false, ""},
		{"seconds as text", `{"pgha":{"failover_timeout":"2"}}`, 2 * time.Second, false, ""},
		{"with a unit", `{"pgha":{"failover_timeout":"450 ms"}}`, 450 * ms, false, ""},
		{"the minimum", `{"pgha":{"failover_timeout":"300ms"}}`, 300 * ms, false, ""},
		{"below it", `{"pgha":{"failover_timeout":"299ms"}}`, 300 * ms, false, `pgha.failover_timeout: "299ms": expected a number of seconds or a time such as 700ms or 5min, at least 300ms; using 0.3`},
		{"zero", `{"pgha":{"failover_timeout":0}}`, 300 * ms, false, `pgha.failover_timeout: "0": expected a number of seconds or a time such as 700ms or 5min, at least 300ms; using 0.3`},
		{"negative", `{"pgha":{"failover_timeout":-1}}`, 300 * ms, false, `pgha.failover_timeout: "-1": expected a number of seconds or a time such as 700ms or 5min, at least 300ms; using 0.3`},
		{"the maximum", `{"pgha":{"failover_timeout":14.9}}`, 14900 * ms, false, ""},
		{"half of the ttl", `{"pgha":{"failover_timeout":15}}`, 14900 * ms, false, `pgha.failover_timeout: "15": expected at most 14.9s, the maximum with a ttl of 30 s`},
		{"milliseconds without their unit", `{"pgha":{"failover_timeout":700}}`, 14900 * ms, false, `pgha.failover_timeout: "700": expected at most 14.9s`},
		{"against the shortest ttl", `{"ttl":3,"loop_wait":1,"retry_timeout":1,"pgha":{"failover_timeout":2}}`, 1400 * ms, false, `pgha.failover_timeout: "2": expected at most 1.4s, the maximum with a ttl of 3 s`},
		{"the default fits a short ttl", `{"ttl":5,"loop_wait":1,"retry_timeout":1}`, 2400 * ms, false, ""},
		{"no duration", `{"pgha":{"failover_timeout":"soon"}}`, 3000 * ms, false, `pgha.failover_timeout: "soon": expected a number of seconds`},
		{"a flag", `{"pgha":{"failover_timeout":true}}`, 3000 * ms, false, `pgha.failover_timeout: "true": expected a number of seconds`},
		{"a list", `{"pgha":{"failover_timeout":[1]}}`, 3000 * ms, false, `pgha.failover_timeout: a list: expected a number of seconds`},
		{"time only", `{"pgha":{"failover_method":"Time"}}`, 3000 * ms, true, ""},
		{"votes", `{"pgha":{"failover_method":"quorum"}}`, 3000 * ms, false, ""},
		{"misspelled key", `{"pgha":{"failover_metod":"time"}}`, 3000 * ms, false, "pgha.failover_metod: unknown key: did you mean failover_method?"},
		{"misspelled section", `{"pgah":{"failover_method":"time"}}`, 3000 * ms, false, "pgah: unknown key: did you mean pgha?"},
		{"key of a newer version", `{"pgha":{"something_else":{"deep":1}}}`, 3000 * ms, false, ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			d, warnings := parseOK(t, tt.text)
			if d.FailoverTimeout != tt.failoverTimeout || d.FailoverByTimeOnly != tt.timeOnly {
				t.Errorf("got %s, time only %v, want %s, %v", d.FailoverTimeout, d.FailoverByTimeOnly, tt.failoverTimeout, tt.timeOnly)
			}
			switch {
			case tt.warning == "" && len(warnings) > 0, tt.warning != "" && len(warnings) != 1:
				t.Errorf("got warnings %v, want %q", warnings, tt.warning)
			case tt.warning != "" && !strings.HasPrefix(warnings[0].Error(), tt.warning):
				t.Errorf("got warning %q, want %q", warnings[0], tt.warning)
			}
			if d.FailoverTimeout < 300*ms || d.FailoverTimeout >= d.TTL/2 {
				t.Errorf("failover timeout %s is not below half of the ttl %s", d.FailoverTimeout, d.TTL)
			}
		})
	}
}

func TestParseDynamic_InvalidFailoverMethodIsRejected(t *testing.T) {
	for text, want := range map[string]string{
		`{"pgha":{"failover_method":"timer"}}`: `pgha.failover_method: "timer": expected quorum or time`,
		`{"pgha":{"failover_method":true}}`:    `pgha.failover_method: "true": expected quorum or time`,
		`{"pgha":{"failover_method":{}}}`:      `pgha.failover_method: a mapping: expected quorum or time`,
		`{"pgha":"time"}`:                      `pgha: "time": expected a mapping`,
	} {
		if _, _, err := ParseDynamic([]byte(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %s", text, err, want)
		}
	}
}

// The limit follows the ttl that applies while a member runs Patroni, and changing another setting does not modify this
// section.
func TestForPatroniPeers_FailoverSettings(t *testing.T) {
	d, _ := parseOK(t, `{"ttl":5,"pgha":{"failover_timeout":4}}`)
	if got := d.ForPatroniPeers(); d.FailoverTimeout != 2400*time.Millisecond || got.FailoverTimeout != 4*time.Second {
		t.Errorf("ttl 5: got %s; with a Patroni, ttl 20: got %s", d.FailoverTimeout, got.FailoverTimeout)
	}
	changed, different, err := Patch([]byte(`{"pgha":{"failover_method":"time","failover_timeout":"1s"},"ttl":10}`), map[string]any{
		"ttl": 20, "pgha": map[string]any{"failover_method": nil},
	})
	if diff := cmp.Diff(`{"pgha":{"failover_timeout":"1s"},"ttl":20}`, string(changed)); diff != "" || !different || err != nil {
		t.Errorf("%v (-want +got):\n%s", err, diff)
	}
}

// These settings are cluster-wide, because members with different values would disagree on when the primary is lost.
func TestLoad_LocalFailoverSettingsAreIgnored(t *testing.T) {
	c := localWith(t, "pgha: {failover_method: time, failover_timeout: 1}\n")
	if got := strings.Join(c.Ignored, "\n"); !strings.Contains(got, "pgha.failover_method: "+whyDynamic) || !strings.Contains(got, "pgha.failover_timeout: "+whyDynamic) {
		t.Errorf("got %q", got)
	}
}

func TestElectionTimeoutFor_FollowsFailoverTimeout(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct{ configured, failoverTimeout, want time.Duration }{
		{0, 700 * ms, 500 * ms}, {0, 3000 * ms, 500 * ms}, {0, 12000 * ms, 2000 * ms}, {800 * ms, 12000 * ms, 800 * ms},
	} {
		e := EmbeddedEtcd{HeartbeatInterval: 100 * ms, ElectionTimeout: c.configured}
		if got := e.ElectionTimeoutFor(Dynamic{FailoverTimeout: c.failoverTimeout}); got != c.want {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}

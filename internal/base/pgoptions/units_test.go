package pgoptions

import (
	"strings"
	"testing"
	"time"
)

func TestParseDuration(t *testing.T) {
	for text, want := range map[string]time.Duration{
		"10": 10 * time.Second, "1.6": 1600 * time.Millisecond, "100ms": 100 * time.Millisecond, "30min": 30 * time.Minute, "30 min": 30 * time.Minute,
		"1h": time.Hour, "1d": 24 * time.Hour, "1m30s": 90 * time.Second, "5s": 5 * time.Second, "-1": -time.Second, "500us": 500 * time.Microsecond, "0": 0,
	} {
		if got, err := ParseDuration(text); err != nil || got != want {
			t.Errorf("%q: got %v, %v; want %v", text, got, err, want)
		}
	}
	for _, text := range []string{"", "soon", "1e99", "10 parsecs", "NaN", "9999999999", "400d", "--5", "1.2.3"} {
		if got, err := ParseDuration(text); err == nil {
			t.Errorf("%q: got %v, want an error", text, got)
		}
	}
}

func TestParseBytes(t *testing.T) {
	for text, want := range map[string]int64{"5": 5, "1kB": 1024, "16MB": 16 << 20, "1 GB": 1 << 30, "0.5MB": 1 << 19, "7B": 7} {
		if got, err := ParseBytes(text, 1); err != nil || got != want {
			t.Errorf("%q: got %v, %v; want %v", text, got, err, want)
		}
	}
	for _, text := range []string{"", "MB", "5 bananas", "1e99TB", "99999999999TB"} {
		if got, err := ParseBytes(text, 1); err == nil {
			t.Errorf("%q: got %v, want an error", text, got)
		}
	}
}

func FuzzUnits(f *testing.F) {
	for _, s := range []string{"1MB", "", "-1", "1e3", "1.5 GB", "NaN", "Inf", "9999999999999999999TB", "1min"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		if _, err := ParseBytes(s, 1); err != nil && err.Error() == "" {
			t.Errorf("%q: an error without a message", s)
		}
		if d, err := ParseDuration(s); err == nil && strings.HasPrefix(s, "1") && d < 0 {
			t.Errorf("%q: got %v", s, d)
		}
	})
}

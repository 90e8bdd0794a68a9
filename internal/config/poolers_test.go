package config

import (
	"fmt"
	"strings"
	"testing"
)

func TestPoolers_Validation(t *testing.T) {
	const listed, password = "PGHA_POOLERS_ADDRESSES=a:6432,b:6432", "PGHA_POOLERS_PASSWORD=s3cret"
	for want, environ := range map[string][]string{
		"":                                      {listed, password, "PGHA_POOLERS_AUTH_QUERY=false"},
		`addresses[0]: "a": expected host:port`: {"PGHA_POOLERS_ADDRESSES=a", password},
		"expected password or password_file":    {listed},
		"keep one":                              {listed, password, "PGHA_POOLERS_PASSWORD_FILE=/p"},
		"pgha.poolers.user":                     {listed, password, "PGHA_POOLERS_USER=a'b"},
		"more than drain_timeout (40s)":         {listed, password, "PGHA_POOLERS_DRAIN_TIMEOUT=40"},
	} {
		_, err := Load("testdata/good/minimal.yml", environ)
		if text := fmt.Sprint(err); (err == nil) != (want == "") || !strings.Contains(text, want) || strings.Contains(text, "s3cret") {
			t.Errorf("%q: got %v, want %q", environ, err, want)
		}
	}
	if text, err := Print("testdata/good/minimal.yml", []string{listed, password}); err != nil || strings.Contains(string(text), "s3cret") {
		t.Errorf("printed %s, error %v", text, err)
	}
}

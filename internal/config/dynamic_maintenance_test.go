package config

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestParseDynamic_Maintenance(t *testing.T) {
	for _, tt := range []struct {
		section string
		want    Maintenance
		warning string
	}{
		{`{}`, Maintenance{}, ""},
		{`{"auto_restart":true}`, Maintenance{AutoRestart: true}, ""},
		{`{"prewarm":true}`, Maintenance{Prewarm: 15 * time.Second}, ""},
		{`{"prewarm":false}`, Maintenance{}, ""},
		{`{"prewarm":"1min"}`, Maintenance{Prewarm: time.Minute}, ""},
		{`{"prewarm":5}`, Maintenance{Prewarm: 5 * time.Second}, ""},
		{`{"prewarm":"1h"}`, Maintenance{}, "expected true, false or a number of seconds, from 0 to 90"},
	} {
		d, warnings, err := ParseDynamic([]byte(`{"pgha":` + tt.section + `}`))
		text := fmt.Sprint(warnings)
		if err != nil || d.Maintenance != tt.want || !strings.Contains(text, tt.warning) || tt.warning == "" && len(warnings) > 0 {
			t.Errorf("%s: got %+v, %s, %v; want %+v, %q", tt.section, d.Maintenance, text, err, tt.want, tt.warning)
		}
	}
}

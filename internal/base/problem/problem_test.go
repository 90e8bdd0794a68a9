package problem

import (
	"strings"
	"testing"
)

func TestWithField_DoesNotChangeOriginal(t *testing.T) {
	first := New(TaskFailed, "service %s failed", "a").WithField("attempts", 1)
	second := first.WithField("attempts", 2)
	if first.Fields["attempts"] != 1 || second.Fields["attempts"] != 2 {
		t.Errorf("got fields %v and %v, want 1 and 2 attempts", first.Fields, second.Fields)
	}
}

func TestBuiltin_IsValid(t *testing.T) {
	if err := Builtin().Validate(); err != nil {
		t.Error(err)
	}
}

func TestValidate_RejectsBadDefinitions(t *testing.T) {
	define := func(code Code, severity Severity, title string) Definition {
		return Definition{Code: code, Severity: severity, Title: title, Explanation: "e", Action: "a"}
	}
	for want, catalog := range map[string]Catalog{
		"snake_case":       {define("Disk-Full", Info, "t")},
		"defined twice":    {define("a", Info, "t"), define("a", Info, "t")},
		"unknown severity": {define("a", "error", "t")},
		"needs a title":    {define("a", Info, "")},
	} {
		if err := catalog.Validate(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error that contains %q", err, want)
		}
	}
}

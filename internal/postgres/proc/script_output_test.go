package proc

import (
	"strings"
	"testing"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

func TestRunScript_KeepsOutputOutOfError(t *testing.T) {
	core, logs := observer.New(zap.InfoLevel)
	err := Runner{Log: zap.New(core)}.RunScript(t.Context(),
		Cmd{Name: "on_start", Path: "/bin/sh", Args: []string{"-c", "echo hunter2; exit 3"}})
	if err == nil || strings.Contains(err.Error(), "hunter2") || !strings.Contains(err.Error(), "exit status 3") {
		t.Errorf("got error %v, want the exit status without the output", err)
	}
	if logs.FilterField(zap.String("output", "hunter2")).Len() != 1 {
		t.Errorf("the output is not in the log: %v", logs.All())
	}
}

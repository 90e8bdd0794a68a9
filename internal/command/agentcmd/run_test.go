package agentcmd

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// In a pod with a shared process namespace, the fencer would exit together with the agent.
func TestRunAgent_RequiresPID1InPod(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "pgha.yml")
	text := `
scope: main
name: pg-0
restapi: {listen: "127.0.0.1:8008"}
etcd3: {host: "127.0.0.1:1"}
postgresql: {listen: "127.0.0.1:5432", data_dir: ` + dir + `/data, bin_dir: /usr/bin, authentication: {superuser: {username: postgres}, replication: {username: standby}}}
pgha: {kubernetes: {role_label: role}}
`
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(os.Chmod(dir, 0o777), os.Chmod(filepath.Dir(dir), 0o755)); err != nil { // for the user postgres
		t.Fatal(err)
	}
	err := runAgent(t.Context(), path, flags{})
	if err == nil || !strings.Contains(err.Error(), "must be PID 1") || !strings.Contains(err.Error(), "shareProcessNamespace") {
		t.Errorf("got %v", err)
	}
}

package agentcmd

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestValidateConfig_RejectsMissingBinDir(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "pgha.yml")
	text := `
scope: main
name: a
restapi: {listen: "127.0.0.1:8008"}
etcd3: {host: "127.0.0.1:1"}
postgresql:
  listen: "127.0.0.1:5432"
  data_dir: ` + dir + `/data
  bin_dir: ` + dir + `/missing
  authentication: {superuser: {username: postgres}, replication: {username: standby}}
`
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	cmd := newCommand()
	cmd.SetOut(io.Discard)
	cmd.SetArgs([]string{"--validate-config", path})
	if err := cmd.Execute(); err == nil || !strings.Contains(err.Error(), `postgresql.bin_dir: "`+dir+`/missing" does not exist`) {
		t.Errorf("got %v", err)
	}
}

//go:build integration

package ctlcmd

import (
	"bytes"
	"context"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

func startEtcd(t *testing.T) string {
	t.Helper()
	address := pgtest.FreeAddress(t)
	var log bytes.Buffer
	cmd := exec.Command("etcd", "--data-dir", filepath.Join(t.TempDir(), "data"),
		"--listen-client-urls", "http://"+address, "--advertise-client-urls", "http://"+address,
		"--listen-peer-urls", "http://127.0.0.1:0", "--unsafe-no-fsync")
	cmd.Stdout, cmd.Stderr = &log, &log
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait() // killed above
		if t.Failed() {
			t.Log(log.String())
		}
	})
	return address
}

func TestCommands_WithRealEtcd(t *testing.T) {
	address := startEtcd(t)
	command := func(args ...string) (int, string, string) {
		var stdout, stderr bytes.Buffer
		e := osEnv()
		e.stdin, e.stdout, e.stderr = strings.NewReader(""), &stdout, &stderr
		e.stdinTTY, e.stdoutTTY, e.stderrTTY = false, false, false
		e.environ, e.configDir, e.etcDir = nil, "", t.TempDir()
		code := run(t.Context(), e, append([]string{"-d", address}, args...))
		return code, stdout.String(), stderr.String()
	}
	st, err := openStore(t.Context(),
		settings{scope: "demo", namespace: "/service", etcd: config.Etcd3{URL: "http://" + address}})
	if err != nil {
		t.Fatal(err)
	}
	defer st.Close()
	put := dcs.Txn{Then: []dcs.Op{
		{Key: "initialize", Value: []byte("7321456789012345678")},
		{Key: "leader", Value: []byte("a")},
		{Key: "config", Value: []byte(`{"ttl":10,"loop_wait":3,"retry_timeout":3}`)},
		{Key: "members/a", Value: []byte(`{"conn_url":"postgres://10.0.0.1:5432/postgres","state":"running","role":"primary","version":"4.1.4","timeline":1}`)},
	}}
	deadline := time.Now().Add(20 * time.Second)
	for {
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		_, err = st.Apply(ctx, put)
		cancel()
		if err == nil {
			break
		}
		if time.Now().After(deadline) {
			t.Fatalf("could not write the initial keys: %v", err)
		}
		if err := wait.For(t.Context(), 100*time.Millisecond); err != nil {
			t.Fatal(err)
		}
	}
	for _, tc := range []struct {
		args []string
		code int
		want string
	}{
		{[]string{"list", "demo"}, exitOK, "a       10.0.0.1  Leader  running   1"},
		{[]string{"edit-config", "demo", "-s", "ttl=30", "--force"}, exitOK, "+ttl: 30"},
		{[]string{"show-config", "demo"}, exitOK, "ttl: 30"},
		{[]string{"dsn", "demo"}, exitOK, "host=10.0.0.1 port=5432"},
		{[]string{"remove", "demo", "--force", "--leader", "a"}, exitOK, "6 keys"},
		{[]string{"list", "demo"}, exitFailed, ""},
	} {
		code, stdout, stderr := command(tc.args...)
		if code != tc.code || !strings.Contains(stdout, tc.want) {
			t.Errorf("%v: exit status %d, want %d with %q\n%s%s", tc.args, code, tc.code, tc.want, stdout, stderr)
		}
	}
}

// Package seaweedfs runs SeaweedFS, a real S3 server, for tests. tools/seaweedfs.sh installs it.
package seaweedfs

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"syscall"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// startTimeout is generous because the tests also run on loaded machines.
const startTimeout = 5 * time.Minute

// Options describes a server with one user and one bucket.
type Options struct {
	// Program is the path of weed.
	Program string
	// IP is the address to listen on. The certificate is valid for it and for localhost.
	IP                  string
	Key, Secret, Bucket string
}

// Server is a running S3 server.
type Server struct {
	TLSPort, PlainPort int
	// Certificate is the path of the self-signed certificate, which PostgreSQL's user can read.
	Certificate string
}

// Start starts a server that runs until the test ends, and waits until it has the bucket and accepts requests.
func Start(t *testing.T, o Options) Server {
	t.Helper()
	dir := pgtest.Dir(t)
	key, users := filepath.Join(dir, "key.pem"), filepath.Join(dir, "s3.json")
	s := Server{TLSPort: pgtest.FreePort(t), Certificate: filepath.Join(dir, "cert.pem")}
	// Older versions of pgBackRest compare an IP address with the DNS names.
	pgtest.Run(t, "openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "1",
		"-subj", "/CN=localhost", "-addext", "subjectAltName=DNS:localhost,DNS:"+o.IP+",IP:"+o.IP,
		"-keyout", key, "-out", s.Certificate)
	const user = `{"identities": [{"name": "test", "credentials": [{"accessKey": %q, "secretKey": %q}], "actions": ["Admin"]}]}`
	if err := os.WriteFile(users, fmt.Appendf(nil, user, o.Key, o.Secret), 0o600); err != nil {
		t.Fatal(err)
	}
	args := []string{
		"server", "-dir=" + dir, "-ip=" + o.IP, "-volume.max=32", "-filer.localSocket=" + dir + "/filer.sock",
		"-master.peers=none", "-master.telemetry=false", "-master.volumeSizeLimitMB=64",
		"-s3", "-s3.port.iceberg=0", "-s3.config=" + users, "-s3.localSocket=" + dir + "/s3.sock",
		fmt.Sprint("-s3.port.https=", s.TLSPort), "-s3.cert.file=" + s.Certificate, "-s3.key.file=" + key,
	}
	ports := map[string]int{}
	for _, name := range []string{"master", "volume", "filer", "s3"} {
		ports[name] = pgtest.FreePort(t)
		args = append(args, fmt.Sprintf("-%s.port=%d", name, ports[name]), fmt.Sprintf("-%s.port.grpc=%d", name, pgtest.FreePort(t)))
	}
	s.PlainPort = ports["s3"]
	launch(t, dir, exec.Command(o.Program, args...))

	url := func(name string) string { return "http://" + net.JoinHostPort(o.IP, fmt.Sprint(ports[name])) }
	waitForStatus(t, http.MethodPost, url("filer")+"/buckets/"+o.Bucket+"/", http.StatusCreated)
	waitForStatus(t, http.MethodGet, url("s3")+"/"+o.Bucket, http.StatusForbidden) // which shows that keys are checked
	return s
}

// launch runs cmd until the test ends. A failing test logs the end of its output.
func launch(t *testing.T, dir string, cmd *exec.Cmd) {
	t.Helper()
	output, err := os.Create(filepath.Join(dir, "log"))
	if err != nil {
		t.Fatal(err)
	}
	cmd.Dir, cmd.Stderr, cmd.SysProcAttr = dir, output, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	started, exited := make(chan error), make(chan struct{})
	go func() {
		defer close(exited)
		// Pdeathsig is sent when this thread exits, and other goroutines end the threads on which they call setns.
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		started <- cmd.Start()
		_ = cmd.Wait()
	}()
	if err := <-started; err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		<-exited
		if text, _ := os.ReadFile(output.Name()); t.Failed() {
			t.Logf("SeaweedFS:\n%s", text[max(0, len(text)-3000):])
		}
		output.Close()
	})
}

// waitForStatus repeats a request until the response has the given status code.
func waitForStatus(t *testing.T, method, url string, status int) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), startTimeout)
	defer cancel()
	for poll := time.Tick(100 * time.Millisecond); ; <-poll {
		request, _ := http.NewRequestWithContext(ctx, method, url, nil) // the URL is valid
		response, err := http.DefaultClient.Do(request)
		if err == nil {
			if response.Body.Close(); response.StatusCode == status {
				return
			}
			err = errors.New(response.Status)
		}
		if ctx.Err() != nil {
			t.Fatalf("could not start SeaweedFS: %s %s: %v", method, url, err)
		}
	}
}

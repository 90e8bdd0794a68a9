//go:build image

package image

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"
)

const project = prefix + "compose"

func compose(ctx context.Context, args ...string) (string, error) {
	files := []string{"-p", project, "-f", "../../deploy/compose/compose.yml", "-f", "../../deploy/compose/pooler.yml"}
	cmd := exec.CommandContext(ctx, "podman-compose", append(files, args...)...)
	cmd.Env = append(os.Environ(), "POSTGRES_PASSWORD="+password, "BACKUP=/backups", "POOLER_PASSWORD=pooler-"+password)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func service(name string) string { return project + "_" + name + "_1" }

// The unmodified compose files are tested from `up` to `down`.
func TestCompose_Lifecycle(t *testing.T) {
	if out, err := compose(t.Context(), "up", "--detach", "--no-build"); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	down := func(ctx context.Context) {
		if out, err := compose(ctx, "down", "--volumes"); err != nil {
			t.Errorf("down: %v\n%s", err, out)
		}
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
		defer cancel()
		down(ctx)
	})
	leader := waitForCluster(t, service("a"), 2)
	waitForVoters(t, service("a"))
	until(t, "the configured database is reachable through the proxy", func() (bool, string) {
		out, err := try(t.Context(), "podman", "exec", service("a"), "psql", "-XAtqc", "SELECT current_database()", "host=haproxy port=5000 dbname=app")
		return out == "app", fmt.Sprint(out, err)
	})

	until(t, "the first backup is in the shared volume", func() (bool, string) {
		out, err := try(t.Context(), "podman", "exec", service("c"), "pghactl", "backup", "list")
		return err == nil && regexp.MustCompile(`\d{8}-\d{6}F`).MatchString(out), fmt.Sprint(out, err)
	})

	t.Run("pooled clients survive a switchover", func(t *testing.T) { leader = switchOverPooled(t, leader) })
	t.Run("sessions survive an agent crash", func(t *testing.T) { crashAgent(t, service(leader)) })
	t.Run("no row is lost when all containers are frozen", func(t *testing.T) { freezeAll(t, leader) })
	t.Run("a standby stops promptly without etcd", func(t *testing.T) { stopWithoutEtcd(t) })
	t.Run("down removes all volumes", func(t *testing.T) {
		containers := strings.Fields(podman(t, "ps", "--all", "--quiet", "--filter", "name=^"+project))
		volumes := strings.Fields(podman(t, append([]string{"inspect", "--format", "{{range .Mounts}}{{.Name}} {{end}}"}, containers...)...))
		if len(volumes) < 6 {
			t.Fatalf("volumes of %q: %q", containers, volumes)
		}
		down(t.Context())
		for _, volume := range volumes {
			if _, err := try(t.Context(), "podman", "volume", "exists", volume); err == nil {
				t.Errorf("volume %s still exists", volume)
			}
		}
	})
}

// switchOverPooled switches over while one session writes through the pooler, and returns the new leader.
func switchOverPooled(t *testing.T, leader string) string {
	if out, err := sql(t, service(leader), "CREATE ROLE shop LOGIN PASSWORD 'shop'; CREATE TABLE pooled (n int); GRANT ALL ON pooled TO shop"); err != nil {
		t.Fatal(out, err)
	}
	const target = "host=pooler port=6432 user=shop password=shop dbname=postgres sslmode=verify-full sslrootcert=/etc/pgha-pooler-tls/ca.crt"
	client := []string{"exec", service("pooler"), "psql", "-XAtq", "-v", "ON_ERROR_STOP=1", target}
	until(t, "the pooler accepts a client", func() (bool, string) {
		out, err := try(t.Context(), slices.Concat([]string{"podman"}, client, []string{"-c", "SELECT 1"})...)
		return err == nil, fmt.Sprint(out, err)
	})
	session := exec.CommandContext(t.Context(), "podman", slices.Insert(client, 1, "--interactive")...)
	input, err := session.StdinPipe()
	var output strings.Builder
	session.Stdout, session.Stderr = &output, &output
	if err = errors.Join(err, session.Start()); err != nil {
		t.Fatal(err)
	}
	stop, sent := make(chan struct{}), make(chan int, 1)
	go func() {
		defer input.Close()
		for n := 1; ; n++ {
			fmt.Fprintln(input, "INSERT INTO pooled VALUES (1);")
			select {
			case <-stop:
				sent <- n
				return
			case <-t.Context().Done():
				return
			case <-time.After(20 * time.Millisecond):
			}
		}
	}()
	until(t, "the first pooled write", func() (bool, string) {
		out, err := sql(t, service(leader), "SELECT count(*) > 0 FROM pooled")
		return out == "t", fmt.Sprint(out, err)
	})
	podman(t, "exec", service(leader), "pghactl", "switchover", "--force")
	now := waitForCluster(t, service("a"), 2)
	close(stop)
	want := strconv.Itoa(<-sent)
	if err := session.Wait(); err != nil || now == leader {
		t.Fatalf("the leader was %s and is now %s; the client ended with %v: %s", leader, now, err, output.String())
	}
	if out, err := sql(t, service(now), "SELECT count(*) FROM pooled"); out != want {
		t.Errorf("found %s of %s rows (%v)", out, want, err)
	}
	return now
}

// crashAgent kills the leader's agent while a session through the proxy is active. The session outlasts the failover
// timeout, after which the standbys would vote and HAProxy would act on a rejected check.
func crashAgent(t *testing.T, leader string) {
	session := exec.CommandContext(t.Context(), "podman", "exec", leader, "psql", "-XAtq", "-c", "SELECT 'begun'",
		"-c", "SELECT pg_sleep(8)", "-c", "SELECT 'ended'", "host=haproxy port=5000 dbname=app application_name=witness")
	done := make(chan string, 1)
	go func() {
		out, err := session.CombinedOutput()
		done <- fmt.Sprint(string(out), err)
	}()
	until(t, "the session sleeps", func() (bool, string) {
		out, err := sql(t, leader, "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'witness' AND query LIKE '%sleep%'")
		return out == "1", fmt.Sprint(out, err)
	})
	killed := 0
	for line := range strings.Lines(podman(t, "top", leader, "hpid", "args")) {
		pid, command, _ := strings.Cut(strings.TrimSpace(line), " ")
		if n, err := strconv.Atoi(pid); err == nil && strings.HasPrefix(strings.TrimSpace(command), "/usr/bin/pgha-agent --under-init") {
			killed++
			if err := syscall.Kill(n, syscall.SIGKILL); err != nil {
				t.Fatal(err)
			}
		}
	}
	if killed != 1 {
		t.Fatalf("%d agents were killed", killed)
	}
	if out := <-done; !strings.Contains(out, "ended") {
		t.Errorf("the session was interrupted: %s\n%s", out, tail(logs(t.Context(), service("haproxy")), 6))
	}
}

// freezeAll pauses all containers, standbys first, for longer than the lease and then resumes them. Suspending a laptop
// has the same effect. Replication is made asynchronous first, so that only the leader has the last rows.
func freezeAll(t *testing.T, leader string) {
	podman(t, "exec", service(leader), "pghactl", "edit-config", "--force", "-s", "synchronous_mode=off")
	until(t, "commits wait for no standby", func() (bool, string) {
		out, err := sql(t, service(leader), "SHOW synchronous_standby_names")
		return err == nil && out == "", fmt.Sprint(out, err)
	})
	client := service("etcd1")
	insert := func() error {
		_, err := try(t.Context(), "podman", "exec", "-e", "PGPASSWORD="+password, client, "psql", "-XAtqc", "INSERT INTO frozen DEFAULT VALUES",
			"host="+leader+" user=postgres dbname=postgres connect_timeout=2")
		return err
	}
	if _, err := sql(t, service(leader), "CREATE TABLE frozen (n serial)"); err != nil {
		t.Fatal(err)
	}
	var order []string
	for _, name := range []string{"a", "b", "c"} {
		if name != leader {
			order = append(order, service(name))
		}
	}
	podman(t, append([]string{"pause"}, order...)...)
	acknowledged := 0
	for range 5 {
		if err := insert(); err == nil {
			acknowledged++
		}
	}
	rest := []string{service(leader), service("etcd1"), service("etcd2"), service("etcd3"), service("haproxy")}
	podman(t, append([]string{"pause"}, rest...)...)
	select {
	case <-time.After(35 * time.Second): // the scenario requires a pause that is longer than the default lease
	case <-t.Context().Done():
	}
	podman(t, append([]string{"unpause"}, append(order, rest...)...)...)
	now := waitForCluster(t, service("a"), 2)
	if out, err := sql(t, service(now), "SELECT count(*) FROM frozen"); err != nil || out != strconv.Itoa(acknowledged) {
		t.Errorf("UNSAFE: the leader was %s and is now %s, which has %s of %d acknowledged rows (%v)", leader, now, out, acknowledged, err)
		for _, name := range []string{"a", "b", "c"} {
			t.Logf("%s:\n%s", name, tail(logs(t.Context(), service(name)), 80))
		}
	}
}

func stopWithoutEtcd(t *testing.T) {
	leader := waitForCluster(t, service("a"), 2)
	standby := "a"
	if leader == standby {
		standby = "b"
	}
	podman(t, "stop", "--time", "5", service("etcd1"), service("etcd2"), service("etcd3"))
	started := time.Now()
	podman(t, "stop", "--time", "60", service(standby))
	if took := time.Since(started); took > 20*time.Second {
		t.Errorf("took %v\n%s", took, tail(logs(t.Context(), service(standby)), 15))
	} else {
		t.Logf("took %v", took)
	}
}

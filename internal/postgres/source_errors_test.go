package postgres

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// faultySource returns a source on a local port, whose connections are passed to serve.
func faultySource(t *testing.T, serve func(net.Conn)) Source {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			go func() {
				defer conn.Close()
				serve(conn)
			}()
		}
	}()
	return Source{Name: "faulty", Host: "127.0.0.1", Port: strconv.Itoa(l.Addr().(*net.TCPAddr).Port)}
}

// relayUntil returns a handler that relays a connection to src, and cuts it when cut returns true for a request.
func relayUntil(src Source, cut func(request string) bool) func(net.Conn) {
	return func(client net.Conn) {
		server, err := net.Dial("tcp", net.JoinHostPort(src.Host, src.Port))
		if err != nil {
			return
		}
		defer server.Close()
		go func() {
			_, _ = io.Copy(client, server)
			client.Close()
		}()
		for request := make([]byte, 8192); ; {
			n, err := client.Read(request)
			if err != nil || cut(string(request[:n])) {
				return
			}
			_, _ = server.Write(request[:n])
		}
	}
}

func TestClassify_FailuresToConnect(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	b := newStandby(t, "b", a)
	b.waitStreaming(a)
	want := func(what string, err error, class FailureClass) {
		t.Helper()
		if err == nil || Classify(err) != class {
			t.Errorf("%s: got class %d for %v, want %d", what, Classify(err), err, class)
		}
	}
	for name, serve := range map[string]func(net.Conn){
		"no response":         func(conn net.Conn) { _, _ = io.Copy(io.Discard, conn) },
		"a closed connection": func(net.Conn) {},
	} {
		src := faultySource(t, serve)
		for check, run := range map[string]func(context.Context) error{
			"CanRewind": func(ctx context.Context) error { return b.Rewinder.CanRewind(ctx, src, true) },
			"CanStream": func(ctx context.Context) error { return b.Sources.CanStream(ctx, src, true) },
		} {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			want(check+" with "+name, run(ctx), ClassPeer)
			cancel()
		}
	}
	rejected := newNode(t, "b", func(o *Options) { *o = b.Options(); o.Rewind.Password = "wrong" })
	want("a wrong password", rejected.Rewinder.CanRewind(t.Context(), a.source(), true), ClassRefused)

	// The histories can be read, but not the WAL that would prove the data redundant.
	cut := faultySource(t, relayUntil(a.source(), func(r string) bool { return strings.Contains(r, "START_REPLICATION") }))
	if d, err := b.Rewinder.Divergence(t.Context(), cut); err != nil || d.Unique() != pgstate.Unknown {
		t.Errorf("an interrupted comparison: %+v, %v", d, err)
	}

	// The source fails under pg_rewind, whose message is unknown.
	a.pm.Crash()
	b.promote()
	bin := pgtest.Dir(t)
	failed := bin + "/failed"
	src := faultySource(t, relayUntil(b.source(), func(string) bool {
		_, err := os.Stat(failed)
		return err == nil
	}))
	a.must(errors.Join(os.Symlink(a.bin("postgres"), bin+"/postgres"),
		pgtest.WriteProgram(bin+"/pg_rewind", []byte("#!/bin/sh\ntouch '"+failed+"'\nexit 1\n"))))
	a.SetBinDir(bin)
	_, err := a.Rewinder.Rewind(t.Context(), src, RewindOptions{}, nil)
	want("pg_rewind", err, ClassPeer)
	if _, err := os.Stat(failed); err != nil {
		t.Errorf("pg_rewind did not run: %v", err)
	}
	a.wantState(t, datadir.Cluster)
}

func TestClassify_IgnoresOutputOfCrashRecovery(t *testing.T) {
	t.Parallel()
	const recovery = "LOG:  invalidating obsolete replication slot \"b\"\n"
	for own, want := range map[string]FailureClass{
		"pg_rewind: error: could not find previous WAL record at 0/3000028":                 ClassData,
		"pg_rewind: error: could not send query: server closed the connection unexpectedly": ClassPeer,
	} {
		err := &proc.ExitError{Output: recovery + own}
		err.Kind, _ = proc.Diagnose(err.Output)
		if ignoreForeignOutput(err); Classify(err) != want {
			t.Errorf("%s: got class %d, want %d", own, Classify(err), want)
		}
	}
}

//go:build integration

package cluster

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func TestPowerCut_DiscardsUnflushedDataAndPackets(t *testing.T) {
	c := New(t, Options{PatroniConfig: true, Idle: true, Network: Namespaces, Disks: []string{"a", "b"}})
	a, b := c.Members[0], c.Members[1]
	if c.PowerCut(t.Context(), c.Members...) == nil {
		t.Fatal("cut the power of a member without a disk")
	}
	var listener net.Listener
	must(t, a.namespace().do(func() (err error) {
		listener, err = net.Listen("tcp", a.PG())
		return err
	}))
	defer listener.Close()
	client, err := c.Dial(t.Context(), "tcp", a.PG())
	must(t, err)
	defer client.Close()
	server, err := listener.Accept()
	must(t, err)

	var programs []Process
	for _, m := range []*Member{a, b} {
		must(t, m.Install("/bin/sh"))
		program, err := start(spec{
			path: m.installed(), args: []string{"-c", "sleep 600 & wait"}, dir: m.Volume(), log: m.LogFile(),
		})
		must(t, err)
		programs = append(programs, program.proc)
		path := filepath.Join(m.Volume(), "file")
		must(t, writeFlushed(path, "old"))
		file, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND, 0)
		must(t, err)
		defer file.Close() // keeps the old mount alive during the cut
		_, err = file.WriteString(" and new")
		must(t, err)
	}
	must(t, c.PowerCut(t.Context(), a, b))
	if left := living(programs); len(left) > 0 {
		t.Errorf("processes survived: %s", describeProcesses(left))
	}
	for _, m := range []*Member{a, b} {
		path := filepath.Join(m.Volume(), "file")
		if got, err := os.ReadFile(path); string(got) != "old" {
			t.Errorf("%s contains %q (%v), want only the flushed data", path, got, err)
		}
		must(t, writeFlushed(path, "writable again"))
	}

	// Like the socket of a killed process, this one is closed with data in its queue.
	_, err = server.Write([]byte("x"))
	must(t, errors.Join(err, server.Close(), client.SetDeadline(time.Now().Add(probeTimeout))))
	if _, err := client.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("a read from the host without power returned %v, want a timeout", err)
	}
	must(t, a.bootNetwork(t.Context()))
	must(t, client.SetDeadline(time.Now().Add(verifyTimeout)))
	_, err = client.Write([]byte("x"))
	must(t, err)
	if _, err := client.Read(make([]byte, 1)); !errors.Is(err, unix.ECONNRESET) {
		t.Errorf("a read from the restarted host returned %v, want a connection reset", err)
	}
	if reaches(t, a, b.PG(), false) {
		t.Error("the other host responds without power")
	}
}

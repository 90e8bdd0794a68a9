package postgres

import (
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// fakePort listens like a server: it checks the SSLRequest and sends the given response.
func fakePort(t *testing.T, response string) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var serving sync.WaitGroup
	serving.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			request := make([]byte, 8)
			if _, err := io.ReadFull(c, request); err != nil || string(request) != "\x00\x00\x00\x08\x04\xd2\x16\x2f" {
				t.Errorf("got request %q, %v", request, err)
			}
			_, _ = io.WriteString(c, response)
			_ = c.Close()
		}
	})
	t.Cleanup(func() { _ = l.Close(); serving.Wait() })
	return l.Addr().String()
}

func TestPing_RecognizesPostgreSQL(t *testing.T) {
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	for _, tt := range []struct {
		name, addr, want string
	}{
		{"encrypts", fakePort(t, "S"), ""},
		{"does not encrypt", fakePort(t, "N"), ""},
		{"reports an error", fakePort(t, "Ecould not fork"), ""},
		{"another protocol", fakePort(t, "HTTP/1.1 400"), "not a PostgreSQL server"},
		{"hangs up", fakePort(t, ""), "EOF"},
		{"refused", pgtest.FreeAddress(t), "refused"},
		{"silent", silent.Addr().String(), "deadline exceeded"},
		{"no address", "nonsense", "missing port"},
	} {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		if tt.name == "silent" {
			cancel()
			ctx, cancel = context.WithTimeout(t.Context(), 100*time.Millisecond)
		}
		err := Ping(ctx, "tcp", tt.addr)
		if tt.want == "" && err != nil || tt.want != "" && (err == nil || !strings.Contains(err.Error(), tt.want)) {
			t.Errorf("%s: got %v, want %q", tt.name, err, tt.want)
		}
		cancel()
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error)
	go func() { done <- Ping(ctx, "tcp", silent.Addr().String()) }()
	cancel()
	select {
	case err := <-done:
		if !errors.Is(err, context.Canceled) {
			t.Errorf("canceled: got %v", err)
		}
	case <-time.After(10 * time.Second):
		t.Error("Ping did not return after cancellation")
	}
}

func TestCheckNetwork_BlamesOnlyTheNetwork(t *testing.T) {
	hung, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer hung.Close()
	for name, tt := range map[string]struct {
		addr  string
		fails bool
	}{
		"without TLS":        {fakePort(t, "N"), false},
		"cannot fork":        {fakePort(t, "Ecould not fork"), false},
		"ends the handshake": {fakePort(t, "S"), false},
		"hung":               {hung.Addr().String(), false},
		"refused":            {pgtest.FreeAddress(t), true},
	} {
		if err := CheckNetwork(t.Context(), tt.addr, time.Second); (err != nil) != tt.fails {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

func BenchmarkPing(b *testing.B) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		b.Fatal(err)
	}
	var serving sync.WaitGroup
	serving.Go(func() {
		request := make([]byte, 8)
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			_, _ = io.ReadFull(c, request)
			_, _ = io.WriteString(c, "N")
			_ = c.Close()
		}
	})
	defer serving.Wait()
	defer l.Close()
	b.ReportAllocs()
	for b.Loop() {
		if err := Ping(context.Background(), "tcp", l.Addr().String()); err != nil {
			b.Fatal(err)
		}
	}
}

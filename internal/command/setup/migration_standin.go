package setup

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"path/filepath"
	"time"

	"github.com/pgha/pgha/internal/command/hostdir"
	"github.com/pgha/pgha/internal/hostfile"
)

// startStandIn responds to health checks while no manager runs, so that the proxies keep their sessions. The server's
// role cannot change in that time. A failure only shortens those sessions.
func (r *migrator) startStandIn(ctx context.Context) {
	if r.standIn != nil || r.Host.IsWitness() {
		return
	}
	listener, err := r.listenForChecks(ctx)
	if err != nil {
		fmt.Fprintf(r.log, "could not respond to health checks: %v\n", err)
		return
	}
	isPrimary, serveReads := r.Host.IsFirst(), !r.Manager.NoReads
	server := &http.Server{
		ReadTimeout: 5 * time.Second,
		ErrorLog:    log.New(io.Discard, "", 0),
		Handler: http.HandlerFunc(func(w http.ResponseWriter, request *http.Request) {
			_, err := r.postmaster()
			if err != nil || r.isStandby() == isPrimary || !passesCheck(request.URL.Path, isPrimary, serveReads) {
				w.WriteHeader(http.StatusServiceUnavailable)
			}
		}),
	}
	go func() { _ = server.Serve(listener) }() // it ends with Close
	r.standIn = func() {
		_ = server.Close() // the checks are repeated
		_ = listener.Close()
	}
}

func (r *migrator) stopStandIn() {
	if r.standIn != nil {
		r.standIn()
		r.standIn = nil
	}
}

func (r *migrator) listenForChecks(ctx context.Context) (net.Listener, error) {
	var config *tls.Config
	if file := r.Manager.CertFile; file != "" {
		certificate, err := tls.LoadX509KeyPair(file, cmp.Or(r.Manager.KeyFile, file))
		if err != nil {
			return nil, err
		}
		config = &tls.Config{Certificates: []tls.Certificate{certificate}, MinVersion: tls.VersionTLS12}
	}
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", hostfile.HostPort("", hostfile.RESTPort))
	if err != nil || config == nil {
		return listener, err
	}
	return tls.NewListener(listener, config), nil
}

// passesCheck reports whether a running server passes one of Patroni's health checks.
func passesCheck(path string, isPrimary, serveReads bool) bool {
	switch path {
	case "/", "/master", "/primary", "/leader", "/read-write":
		return isPrimary
	case "/replica":
		return !isPrimary && serveReads
	case "/read-only":
		return isPrimary || serveReads
	}
	return path == "/health"
}

// isStandby reports whether the data directory is a standby's, and no promotion has been requested.
func (m *migration) isStandby() bool {
	exists := func(name string) bool { return hostdir.Exists(filepath.Join(m.Host.DataDir, name)) }
	return exists("standby.signal") && !exists("promote")
}

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"net/url"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/logging"
)

func newAddressesCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "addresses CONFIG.yml SOCKET",
		Short: "Tell HAProxy where the members are",
		Long: `Runs beside HAProxy and keeps the addresses of its servers as the members publish them in etcd, so that a
member that comes back at another address is found without DNS. It speaks to HAProxy's runtime socket
(stats socket … level admin), and changes the servers of the backends "primary" and "replicas" that are named as the members are.
A server that the configuration has disabled is enabled as soon as its member is known. While etcd is away all stays as it was.`,
		Example:       "  pgha-agent addresses /etc/pgha/pgha.yml /run/haproxy/admin.sock",
		Args:          cobra.ExactArgs(2),
		SilenceErrors: true, SilenceUsage: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := config.LoadClient(args[0], os.Environ())
			if err != nil {
				return err
			}
			log := logging.NewStderr(c.Log)
			defer logging.Flush(log)
			store, err := openStore(c, log, nil)
			if err != nil {
				return err
			}
			defer func() { _ = store.Close() }()
			ctx, stop := signal.NotifyContext(cmd.Context(), syscall.SIGTERM, syscall.SIGINT)
			defer stop()
			(&addresses{socket: args[1], log: log.Named("addresses"), members: map[string]netip.AddrPort{}}).follow(ctx, store)
			return nil
		},
	}
}

// newEndSessionsCommand is for a proxy that is about to stop, in its pod's preStop.
func newEndSessionsCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "end-sessions SOCKET",
		Short: "End HAProxy's sessions one after the other, before it stops",
		Long: `An HAProxy that stops ends all its sessions at once. If every client of the primary came through it, none can write until the first
has connected anew. This takes two seconds for them. New clients must be led elsewhere by then.`,
		Example:       "  pgha-agent end-sessions /run/haproxy/admin.sock",
		Args:          cobra.ExactArgs(1),
		SilenceErrors: true, SilenceUsage: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			return (&addresses{socket: args[0]}).endSessions(cmd.Context(), func(of int) { time.Sleep(2 * time.Second / time.Duration(of)) })
		},
	}
}

// endSessions pauses after each.
func (a *addresses) endSessions(ctx context.Context, pause func(of int)) error {
	all, err := a.ask(ctx, "show sess")
	if err != nil {
		return err
	}
	var sessions []string
	for line := range strings.Lines(all) {
		if strings.Contains(line, " be=primary ") || strings.Contains(line, " be=replicas ") {
			id, _, _ := strings.Cut(line, ":")
			sessions = append(sessions, id)
		}
	}
	for _, id := range sessions {
		if _, err := a.ask(ctx, "shutdown session "+id); err != nil {
			return err
		}
		pause(len(sessions))
	}
	return nil
}

// proxyLook is how often HAProxy is looked at: it may have been restarted.
const proxyLook = time.Second

// addresses keeps the servers of an HAProxy where the members are.
type addresses struct {
	socket  string
	log     *zap.Logger
	members map[string]netip.AddrPort // as last known
	told    string                    // the last trouble
}

func (a *addresses) follow(ctx context.Context, store dcs.Store) {
	updates := store.Watch(ctx)
	tick := time.NewTicker(proxyLook)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case u := <-updates:
			a.learn(u.Snapshot)
		case <-tick.C:
		}
		trouble := ""
		if err := a.adjust(ctx); err != nil {
			trouble = err.Error()
		}
		if trouble != a.told && trouble != "" {
			a.log.Error("HAProxy's servers may have old addresses", zap.String("error", trouble))
		}
		a.told = trouble
	}
}

// learn takes over where members are. One that published nothing, or a name, which HAProxy looks up by itself, stays
// where it was.
func (a *addresses) learn(s dcs.Snapshot) {
	for _, kv := range s.KVs {
		name, found := strings.CutPrefix(kv.Key, dcs.PrefixMembers)
		if !found {
			continue
		}
		data := dcs.DecodeMemberData(kv)
		address := data.ConnURL
		if data.ProxyURL != "" {
			address = data.ProxyURL
		}
		if u, err := url.Parse(address); err == nil {
			if at, err := netip.ParseAddrPort(u.Host); err == nil {
				a.members[name] = at
			}
		}
	}
}

// configuredOff is the bit of srv_admin_state that says: the configuration has disabled this server.
const configuredOff = 4

// adjust moves each server that is not where its member is.
func (a *addresses) adjust(ctx context.Context) error {
	servers, err := a.ask(ctx, "show servers state")
	if err != nil {
		return err
	}
	lines := strings.Split(strings.TrimSpace(servers), "\n")
	if len(lines) < 2 || !strings.HasPrefix(lines[1], "# ") {
		return fmt.Errorf("show servers state: %q", servers)
	}
	columns := strings.Fields(lines[1])[1:]
	var errs []error
	for _, line := range lines[2:] {
		values := strings.Fields(line)
		field := func(name string) string {
			if i := slices.Index(columns, name); i >= 0 && i < len(values) {
				return values[i]
			}
			return ""
		}
		backend, name := field("be_name"), field("srv_name")
		at, known := a.members[name]
		if !known || backend != "primary" && backend != "replicas" || field("srv_addr") == at.Addr().String() && field("srv_port") == fmt.Sprint(at.Port()) {
			continue
		}
		server := backend + "/" + name
		command := fmt.Sprintf("set server %s addr %s port %d", server, at.Addr(), at.Port())
		var off int
		if _, err := fmt.Sscan(field("srv_admin_state"), &off); err == nil && off&configuredOff != 0 {
			command += "; set server " + server + " state ready"
		}
		answer, err := a.ask(ctx, command)
		if err == nil && !strings.Contains(answer, "changed from") {
			err = errors.New(strings.TrimSpace(answer))
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", command, err))
			continue
		}
		a.log.Info("HAProxy knows where a member is", zap.String("server", server), zap.Stringer("address", at))
	}
	return errors.Join(errs...)
}

// ask gives the answer to one line on HAProxy's runtime socket.
func (a *addresses) ask(ctx context.Context, command string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, proxyLook)
	defer cancel()
	conn, err := (&net.Dialer{}).DialContext(ctx, "unix", a.socket)
	if err != nil {
		return "", err
	}
	defer func() { _ = conn.Close() }() // all was read
	if deadline, ok := ctx.Deadline(); ok {
		if err := conn.SetDeadline(deadline); err != nil {
			return "", err
		}
	}
	if _, err := io.WriteString(conn, command+"\n"); err != nil {
		return "", err
	}
	answer, err := io.ReadAll(conn)
	return string(answer), err
}

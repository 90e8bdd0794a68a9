//go:build integration

package integration

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// TestReload_IdentityChanges reloads the leader's configuration with a different name, scope or address. Settings that
// require an agent restart must be reported as pending and must not affect the cluster.
func TestReload_IdentityChanges(t *testing.T) {
	t.Parallel()
	s := begin(t, cluster.Options{TTL: 4 * time.Second})
	leader := s.settle()
	server := leader.PostmasterPID()
	section := func(config map[string]any, name string) map[string]any {
		part, ok := config[name].(map[string]any)
		if !ok {
			t.Fatalf("no section %s", name)
		}
		return part
	}
	told := func(section, key string) {
		s.Helper()
		s.ok(s.WaitFor(s.ctx, noticeTime, key+" to be "+section, func(ctx context.Context) (bool, string) {
			text, err := s.Get(ctx, "members/"+leader.Name)
			return strings.Contains(text, key+`":"`+section), fmt.Sprint(text, err)
		}))
	}
	s.chapter("name, scope and PostgreSQL address", func(s *story) {
		s.ok(leader.Reconfigure(func(config map[string]any) {
			config["name"], config["scope"] = "other", "elsewhere"
			pg := section(config, "postgresql")
			pg["listen"] = fmt.Sprintf("%s:%d", leader.Address, leader.PGPort+1)
			pg["connect_address"] = pg["listen"]
		}))
		s.reload(leader)
		s.tells("only when the agent is restarted: name, scope", "list", s.Options.Scope)
		told("postgres://"+leader.PG(), "conn_url")
		s.staysPrimary(leader, 2*s.Options.TTL)
		s.ok(leader.WriteConfig())
		s.reload(leader)
	})
	move := func(port int) {
		s.Helper()
		s.ok(leader.Reconfigure(func(config map[string]any) {
			rest := section(config, "restapi")
			rest["listen"] = net.JoinHostPort(leader.Address, strconv.Itoa(port))
			rest["connect_address"] = rest["listen"]
		}))
		s.reload(leader)
	}
	s.chapter("the REST API keeps its address if the new one is in use", func(s *story) {
		taken, err := leader.Listen(net.JoinHostPort(leader.Address, "0"))
		s.ok(err)
		address, ok := taken.Addr().(*net.TCPAddr)
		if !ok {
			s.Fatalf("%v", taken.Addr())
		}
		move(address.Port)
		s.tells("restapi: could not apply the changes from the configuration file", "list")
		told("http://"+leader.API(), "api_url")
		s.ok(taken.Close())
	})
	s.chapter("the REST API moves to a free address and publishes it", func(s *story) {
		old := leader.RESTPort
		move(old + 1)
		leader.RESTPort++
		told("http://"+leader.API(), "api_url")
		s.staysPrimary(leader, 2*s.Options.TTL)
		move(old)
		leader.RESTPort = old
	})
	if now := s.settle(); now != leader || now.PostmasterPID() != server {
		t.Errorf("leader is %s, want %s with an unchanged postmaster", now.Name, leader.Name)
	}
}

// TestReload_PatroniReloadableSettings checks that settings that Patroni applies on reload do not require an agent
// restart (row C-012).
func TestReload_PatroniReloadableSettings(t *testing.T) {
	t.Parallel()
	s := begin(t, cluster.Options{TTL: 8 * time.Second, Names: []string{"a", "b"}})
	primary := s.settle()
	agent := primary.AgentPID()
	reload := func(s *story, change func(config, postgresql map[string]any)) {
		s.ok(primary.Reconfigure(func(config map[string]any) { change(config, config["postgresql"].(map[string]any)) }))
		s.reload(primary)
	}
	has := func(s *story, path, pattern string) {
		s.Helper()
		s.ok(s.WaitFor(s.ctx, noticeTime, path+" to match "+pattern, func(context.Context) (bool, string) {
			text, err := os.ReadFile(path)
			return regexp.MustCompile(pattern).Match(text), fmt.Sprint(string(text), err)
		}))
	}
	s.chapter("log destination and format", func(s *story) {
		reload(s, func(config, _ map[string]any) { config["log"] = map[string]any{"dir": "/proc/nowhere"} })
		s.tells("log: could not apply all changes from the configuration file", "list")
		dir := filepath.Join(primary.Dir(), "log")
		reload(s, func(config, _ map[string]any) {
			config["log"] = map[string]any{"dir": dir, "type": "json", "dateformat": "%s", "format": []any{map[string]any{"asctime": "at"}, "levelname", "message"}}
			config["pgha"] = map[string]any{"heartbeat_log": true}
		})
		has(s, filepath.Join(dir, "patroni.log"), `(?m)^{"at":"\d+","levelname":"INFO","message":"no action. I am \(.\), the leader with the lock"}$`)
	})
	s.chapter("PostgreSQL port and binary name", func(s *story) {
		port, program := primary.PGPort+1, filepath.Join(primary.Dir(), "started-so")
		s.ok(os.Symlink(filepath.Join(s.Options.PostgresBin, "postgres"), program))
		reload(s, func(_, postgresql map[string]any) {
			address := fmt.Sprint(primary.Address, ":", port)
			postgresql["listen"], postgresql["connect_address"], postgresql["bin_name"] = address, address, map[string]any{"postgres": program}
		})
		s.tells(fmt.Sprintf("port: %d->%d", primary.PGPort, port), "list", "-f", "pretty")
		follows := func(port int) {
			s.Helper()
			s.ok(s.WaitFor(s.ctx, healTime, fmt.Sprint("the standby to stream from port ", port), func(ctx context.Context) (bool, string) {
				from, err := s.Others(primary)[0].SQL(ctx, "SELECT sender_port::text FROM pg_stat_wal_receiver WHERE status = 'streaming'")
				return from == fmt.Sprint(port), fmt.Sprint(from, err)
			}))
			// the port that the fencer would block
			has(s, filepath.Join(primary.StateDir(), "fencer.json"), fmt.Sprintf(`"port": ?%d\b`, port))
		}
		follows(primary.PGPort)
		if out, err := s.Pghactl("restart", s.Options.Scope, primary.Name, "--force"); err != nil {
			s.Fatal(out, err)
		}
		follows(port)
		has(s, fmt.Sprintf("/proc/%d/cmdline", primary.PostmasterPID()), "started-so")

		s.Log("move back to the original port with a manual restart while paused")
		s.pause(true)
		reload(s, func(_, _ map[string]any) {})
		has(s, filepath.Join(primary.DataDir(), "postgresql.conf"), fmt.Sprintf(`port = '%d'`, primary.PGPort))
		s.byHand(primary, `pg_ctl -D . -w -m fast stop && pg_ctl -D . -w -l "$1" start`)
		s.pause(false)
		has(s, filepath.Join(primary.StateDir(), "fencer.json"), fmt.Sprintf(`"port": ?%d\b`, primary.PGPort))
		s.settle()
	})
	if out, err := s.Pghactl("list"); err != nil || primary.AgentPID() != agent || strings.Contains(out, "in force") {
		t.Errorf("want the same agent and no pending settings: PID is %d, was %d: %s %v", primary.AgentPID(), agent, out, err)
	}
}

//go:build integration

package settings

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
	"github.com/pgha/pgha/test/integration/harness"
)

func TestReload_LeadersFile(t *testing.T) {
	harness.Long(t)
	// Not parallel, because it asserts timing.
	s := harness.New(t, cluster.Options{})
	reloadIdentity(s)
	reloadPatroniSettings(s)
}

// reloadIdentity reloads the leader's configuration with a different name, scope or address. Settings that require an
// agent restart must be reported as pending and must not affect the cluster.
func reloadIdentity(s *harness.Scenario) {
	leader := s.WaitStable()
	server := leader.PostmasterPID()
	waitPublished := func(section, key string) {
		s.Helper()
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, key+" to be "+section, func(ctx context.Context) (bool, string) {
			text, err := s.Get(ctx, "members/"+leader.Name)
			return strings.Contains(text, key+`":"`+section), fmt.Sprint(text, err)
		}))
	}
	s.Step("name, scope and PostgreSQL address", func(s *harness.Scenario) {
		s.Must(leader.Reconfigure(func(config map[string]any) {
			config["name"], config["scope"] = "other", "elsewhere"
			pg := cluster.Section(config, "postgresql")
			pg["listen"] = fmt.Sprintf("%s:%d", leader.Address, leader.PGPort+1)
			pg["connect_address"] = pg["listen"]
		}))
		s.Reload(leader)
		s.WaitOutput("only when the agent is restarted: name, scope", "list", s.Options.Scope)
		waitPublished("postgres://"+leader.PG(), "conn_url")
		s.CheckStaysPrimary(leader, s.Options.TTL)
		s.Must(leader.WriteConfig())
		s.Reload(leader)
	})
	move := func(port int) {
		s.Helper()
		s.Must(leader.Reconfigure(func(config map[string]any) {
			rest := cluster.Section(config, "restapi")
			rest["listen"] = net.JoinHostPort(leader.Address, strconv.Itoa(port))
			rest["connect_address"] = rest["listen"]
		}))
		s.Reload(leader)
	}
	s.Step("the REST API keeps its address if the new one is in use", func(s *harness.Scenario) {
		taken, err := leader.Listen(net.JoinHostPort(leader.Address, "0"))
		s.Must(err)
		address, ok := taken.Addr().(*net.TCPAddr)
		if !ok {
			s.Fatalf("%v", taken.Addr())
		}
		move(address.Port)
		s.WaitOutput("restapi: could not apply the changes from the configuration file", "list")
		waitPublished("https://"+leader.API(), "api_url")
		s.Must(taken.Close())
	})
	s.Step("the REST API moves to a free address and publishes it", func(s *harness.Scenario) {
		old := leader.RESTPort
		move(old + 1)
		leader.RESTPort++
		waitPublished("https://"+leader.API(), "api_url")
		s.CheckStaysPrimary(leader, 8*time.Second) // longer than voters that have lost the leader would wait
		move(old)
		leader.RESTPort = old
	})
	if now := s.WaitStable(); now != leader || now.PostmasterPID() != server {
		s.Errorf("leader is %s, want %s with an unchanged postmaster", now.Name, leader.Name)
	}
}

// reloadPatroniSettings checks that settings that Patroni applies on reload need no agent restart (row C-012).
func reloadPatroniSettings(s *harness.Scenario) {
	primary := s.WaitStable()
	agent := primary.AgentPID()
	reload := func(s *harness.Scenario, change func(config, postgresql map[string]any)) {
		s.Must(primary.Reconfigure(func(config map[string]any) { change(config, config["postgresql"].(map[string]any)) }))
		s.Reload(primary)
	}
	waitMatch := func(s *harness.Scenario, path, pattern string) {
		s.Helper()
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, path+" to match "+pattern, func(context.Context) (bool, string) {
			text, err := os.ReadFile(path)
			return regexp.MustCompile(pattern).Match(text), fmt.Sprint(string(text), err)
		}))
	}
	s.Step("log destination and format", func(s *harness.Scenario) {
		reload(s, func(config, _ map[string]any) { config["log"] = map[string]any{"dir": "/proc/nowhere"} })
		s.WaitOutput("log: could not apply all changes from the configuration file", "list")
		dir := filepath.Join(primary.Dir(), "log")
		reload(s, func(config, _ map[string]any) {
			config["log"] = map[string]any{"dir": dir, "type": "json", "dateformat": "%s", "format": []any{map[string]any{"asctime": "at"}, "levelname", "message"}}
			cluster.Section(config, "pgha")["heartbeat_log"] = true
		})
		waitMatch(s, filepath.Join(dir, "patroni.log"),
			`(?m)^{"at":"\d+","levelname":"INFO","message":"no action. I am \(.\), the leader with the lock"}$`)
	})
	s.Step("PostgreSQL port and binary name", func(s *harness.Scenario) {
		port, program := primary.PGPort+1, filepath.Join(primary.Dir(), "renamed-postgres")
		s.Must(os.Symlink(filepath.Join(s.Options.PostgresBin, "postgres"), program))
		reload(s, func(_, postgresql map[string]any) {
			address := fmt.Sprint(primary.Address, ":", port)
			postgresql["listen"], postgresql["connect_address"], postgresql["bin_name"] = address, address, map[string]any{"postgres": program}
		})
		s.WaitOutput(fmt.Sprintf("port: %d->%d", primary.PGPort, port), "list", "-f", "pretty")
		waitStreamingFrom := func(port int) {
			s.Helper()
			s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, fmt.Sprint("the standby to stream from port ", port),
				func(ctx context.Context) (bool, string) {
					from, err := s.Others(primary)[0].SQL(ctx,
						"SELECT sender_port::text FROM pg_stat_wal_receiver WHERE status = 'streaming'")
					return from == fmt.Sprint(port), fmt.Sprint(from, err)
				}))
			// the port that the fencer would block
			waitMatch(s, filepath.Join(primary.StateDir(), "fencer.json"), fmt.Sprintf(`"port": ?%d\b`, port))
		}
		waitStreamingFrom(primary.PGPort)
		if out, err := s.Pghactl("restart", s.Options.Scope, primary.Name, "--force"); err != nil {
			s.Fatal(out, err)
		}
		waitStreamingFrom(port)
		waitMatch(s, fmt.Sprintf("/proc/%d/cmdline", primary.PostmasterPID()), "renamed-postgres")

		s.Log("move back to the original port with a manual restart while paused")
		s.Pause(true)
		reload(s, func(_, _ map[string]any) {})
		waitMatch(s, filepath.Join(primary.DataDir(), "postgresql.conf"), fmt.Sprintf(`port = '%d'`, primary.PGPort))
		s.RunScript(primary, `pg_ctl -D . -w -m fast stop && pg_ctl -D . -w -l "$1" start`)
		s.Pause(false)
		waitMatch(s, filepath.Join(primary.StateDir(), "fencer.json"), fmt.Sprintf(`"port": ?%d\b`, primary.PGPort))
		s.WaitStable()
	})
	if out, err := s.Pghactl("list"); err != nil || primary.AgentPID() != agent ||
		strings.Contains(out, "[agent_restart_required]") ||
		strings.Contains(out, "[config_file_invalid]") {
		s.Errorf("want the same agent and no pending settings: PID is %d, was %d: %s %v", primary.AgentPID(), agent,
			out, err)
	}
}

package deploy_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/config"
)

// unitSettings returns the values of each "Section.Key". The unit files use no continuation lines.
func unitSettings(t *testing.T, path string) map[string][]string {
	t.Helper()
	settings := map[string][]string{}
	section := ""
	for line := range strings.Lines(readFile(t, path)) {
		line = strings.TrimSpace(line)
		switch {
		case line == "" || strings.HasPrefix(line, "#"):
		case strings.HasPrefix(line, "["):
			section = strings.Trim(line, "[]")
		default:
			key, value, found := strings.Cut(line, "=")
			if !found {
				t.Fatalf("%s: not a setting: %s", path, line)
			}
			settings[section+"."+key] = append(settings[section+"."+key], value)
		}
	}
	return settings
}

// A restart or crash of the agent must leave PostgreSQL running (docs/development/proofs.md, hazard 7).
func TestAgentUnit_LeavesPostgresRunning(t *testing.T) {
	settings := unitSettings(t, "systemd/pgha-agent.service")
	for key, want := range map[string]string{
		"Service.Type":              "notify",
		"Service.KillMode":          "process",
		"Service.RestartKillSignal": "SIGUSR1",
		"Service.OOMPolicy":         "continue",
		"Service.Restart":           "always",
		"Service.Delegate":          "yes",
	} {
		if got := strings.Join(settings[key], " "); got != want {
			t.Errorf("%s = %q, want %q", key, got, want)
		}
	}
	// A private /tmp or PID namespace would hide files and processes from the fencer.
	for _, forbidden := range []string{
		"Service.PrivateTmp", "Service.PrivatePIDs", "Service.KillSignal",
	} {
		if got, set := settings[forbidden]; set {
			t.Errorf("%s = %q must not be set", forbidden, got)
		}
	}
}

// A package starts, restarts and stops its own units. These settings would pass that on to pgha's.
func TestUnits_AreIndependentOfOtherPackages(t *testing.T) {
	paths, _ := filepath.Glob("systemd/*.service")
	for _, path := range paths {
		settings := unitSettings(t, path)
		for key := range strings.FieldsSeq("Conflicts Requires BindsTo PartOf StopPropagatedFrom") {
			if got, set := settings["Unit."+key]; set {
				t.Errorf("%s: %s = %q must not be set", path, key, got)
			}
		}
	}
}

func TestUnits_RunWithoutPrivileges(t *testing.T) {
	for unit, capabilities := range map[string]string{
		"pgha-agent.service":  "CAP_NET_ADMIN CAP_SYS_NICE CAP_IPC_LOCK CAP_SYS_RESOURCE",
		"pgha-backup.service": "",
		"pgha-etcd.service":   "",
		"pgha-pooler.service": "",

		"pgha-pooler-read.service": "",
		"pgha-proxy.service":       "",
	} {
		settings := unitSettings(t, "systemd/"+unit)
		user := "postgres"
		if strings.HasPrefix(unit, "pgha-pooler") || unit == "pgha-proxy.service" { // as postgres it could read the cluster secret through /proc
			user = "pgha-pooler"
		}
		for key, want := range map[string]string{"Service.User": user, "Service.AmbientCapabilities": capabilities} {
			if got := strings.Join(settings[key], " "); got != want {
				t.Errorf("%s: %s = %q, want %q", unit, key, got, want)
			}
		}
	}
}

// The programs that face the network and start no user's scripts run in a sandbox.
func TestUnits_AreSandboxed(t *testing.T) {
	for _, unit := range []string{"etcd", "proxy", "pooler", "pooler-read", "vip"} {
		want := map[string]string{
			"CapabilityBoundingSet": "", "SystemCallFilter": "@system-service", "SystemCallArchitectures": "native",
			"RestrictAddressFamilies": "AF_UNIX AF_INET AF_INET6 AF_NETLINK", "ProtectProc": "invisible",
			"ProtectSystem": "strict",
		}
		for key := range strings.FieldsSeq(`NoNewPrivileges RestrictNamespaces RestrictRealtime RestrictSUIDSGID
			LockPersonality PrivateDevices PrivateIPC PrivateTmp ProtectClock ProtectControlGroups ProtectHome
			ProtectHostname ProtectKernelLogs ProtectKernelModules ProtectKernelTunables MemoryDenyWriteExecute`) {
			want[key] = "yes"
		}
		switch unit {
		case "etcd": // a package upgrade must not make a custom data directory read-only
			want["ProtectSystem"] = "full"
		case "vip":
			want["CapabilityBoundingSet"] = "CAP_NET_ADMIN CAP_NET_RAW"
			want["RestrictAddressFamilies"] += " AF_PACKET"
			want["SystemCallFilter"] = "~setgroups:0 ~@clock @cpu-emulation @debug @module @mount @obsolete @raw-io " +
				"@reboot @swap bpf userfaultfd"
		case "proxy":
			delete(want, "MemoryDenyWriteExecute")
		}
		settings := unitSettings(t, "systemd/pgha-"+unit+".service")
		for key, value := range want {
			if got := settings["Service."+key]; len(got) == 0 || strings.Join(got, " ") != value {
				t.Errorf("pgha-%s.service: %s = %q, want %q", unit, key, got, value)
			}
		}
		// It would remove PostgreSQL's shared memory when a unit of the user postgres stops.
		if got, set := settings["Service.RemoveIPC"]; set {
			t.Errorf("pgha-%s.service: RemoveIPC = %q must not be set", unit, got)
		}
	}
}

// Only pgha-etcd.service manages the etcd member. It has no stop timeout, because systemd would otherwise kill a member
// that delays its stop to preserve the majority.
func TestEtcdUnit_IsOnlyManager(t *testing.T) {
	agent := unitSettings(t, "systemd/pgha-agent.service")["Service.Environment"]
	for _, example := range []string{"a", "b", "c"} {
		got, err := config.Load("examples/"+example+".yml", agent)
		if err != nil {
			t.Fatal(err)
		}
		if warns := warnings(got); got.Pgha.Etcd.ManagedBy != config.ManagedByService || len(warns) > 0 {
			t.Errorf("examples/%s.yml with the agent's unit: managed by %q, warnings %q", example, got.Pgha.Etcd.ManagedBy, warns)
		}
	}
	etcd := unitSettings(t, "systemd/pgha-etcd.service")
	if got := strings.Join(etcd["Service.TimeoutStopSec"], " "); got != "infinity" {
		t.Errorf("TimeoutStopSec = %q", got)
	}
	if signal, set := etcd["Service.KillSignal"]; set {
		t.Errorf("KillSignal = %q, but the member delays its stop only on SIGTERM", signal)
	}
}

func TestUnits_PassSystemdAnalyze(t *testing.T) {
	analyze, err := exec.LookPath("systemd-analyze")
	if err != nil {
		t.Log("no systemd-analyze on this machine: the units were only parsed")
	}
	dir := t.TempDir()
	var units []string
	paths, _ := filepath.Glob("systemd/*.service")
	for _, path := range paths {
		name := filepath.Base(path)
		settings := unitSettings(t, "systemd/"+name)
		if len(settings["Service.ExecStart"]) != 1 {
			t.Fatalf("%s: ExecStart = %q", name, settings["Service.ExecStart"])
		}
		// systemd-analyze requires the program to exist, and these may not be installed.
		text := strings.NewReplacer("/usr/bin/pgha-agent", "/bin/true", "/usr/sbin/keepalived", "/bin/true").
			Replace(readFile(t, "systemd/"+name))
		unit := filepath.Join(dir, name)
		if err := os.WriteFile(unit, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		units = append(units, unit)
	}
	if analyze == "" {
		return
	}
	for name, text := range map[string]string{
		"pgha-takeover.target": readFile(t, "systemd/pgha-takeover.target"),
		"pgha-token.socket":    readFile(t, "systemd/pgha-token.socket"),
		"pgha-patroni.service": readFile(t, "systemd/pgha-patroni.conf") + "ExecStart=/bin/true\n",
	} {
		units = append(units, filepath.Join(dir, name))
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	out, err := exec.CommandContext(t.Context(), analyze, append([]string{"verify", "--man=no"}, units...)...).CombinedOutput()
	if err != nil || strings.Contains(string(out), "pgha") { // it also comments on the system's units
		t.Errorf("systemd-analyze verify: %v\n%s", err, out)
	}
}

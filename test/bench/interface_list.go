package main

import "strings"

// situations is a set of the situations in which interfaces are timed.
type situations uint8

const (
	small situations = 1 << iota
	large
	hostDown

	healthy    = small | large
	everywhere = healthy | hostDown
)

// call is one row of the interface benchmark.
type call struct {
	// line is a command line of pghactl, or a method and a path. In it and in body, LEADER and STANDBY stand for the
	// names of members, and ID for an operation. Commands run on a standby's host, and requests go to the leader.
	line, body string
	// pgha and patroni hold the situations in which each program is timed.
	pgha, patroni situations
	// changes is the number of runs of a call that changes the cluster. It is zero for a read.
	changes int
	// status is the expected HTTP status, if it is not one of success.
	status int
}

func (c call) isCommand() bool { return strings.HasPrefix(c.line, "pghactl ") }

// Files that the benchmark puts on each machine.
const (
	passwordFile    = "/run/password"
	declarationFile = "/run/declaration.yml"
)

// calls returns the rows in the order in which they run. A change may depend on the one before it.
func calls() (all []call) {
	reads := func(patroni situations, lines ...string) {
		for _, line := range lines {
			all = append(all, call{line: line, pgha: everywhere, patroni: patroni})
		}
	}
	reads(everywhere, "pghactl list", "pghactl list -e", "pghactl topology", "pghactl history", "pghactl show-config",
		"pghactl dsn", "pghactl version main", "pghactl query -U app --dbname app --command VALUES(1)")
	reads(0, "pghactl why", "pghactl doctor", "pghactl poolers", "pghactl backup list", "pghactl member list",
		"pghactl account list", "pghactl operations list", "pghactl operations show ID", "pghactl store list",
		"pghactl store get config", "pghactl restore status", "pghactl restore --to-latest --dry-run",
		"pghactl restart --rolling --dry-run", "pghactl backup drop-wal --dry-run", "pghactl report")
	reads(everywhere, "GET /primary", "GET /health", "GET /liveness", "GET /readiness", "GET /patroni", "GET /cluster",
		"GET /history", "GET /config", "GET /failsafe", "GET /metrics")
	all = append(all, call{line: "GET /replica", status: 503, pgha: everywhere, patroni: everywhere})
	reads(0, "GET /pgha/status", "GET /pgha/why", "GET /pgha/installed", "GET /pgha/weight", "GET /pgha/ca.crt",
		"GET /pgha/oldest-writer", "GET /pgha/archive/backlog", "GET /pgha/doctor", "GET /pgha/report",
		"GET /pgha/operations", "GET /pgha/operations/ID", "GET /pgha/backup", "GET /pgha/poolers",
		"GET /pgha/accounts", "GET /pgha/store",
		"GET /ui/", "GET /ui/members", "GET /ui/history", "GET /ui/backups", "GET /ui/settings",
		"GET /ui/settings/ttl", "GET /ui/actions", "GET /ui/actions/switchover?member=STANDBY", "GET /ui/clusters",
		"GET /ui/rules/leader.steady", "GET /ui/problems/no_leader", "GET /ui/sign-in", "GET /ui/static/app.js")
	return append(all, changingCalls()...)
}

func changingCalls() []call {
	both := func(line, body string) call {
		return call{line: line, body: body, pgha: healthy, patroni: healthy, changes: 1}
	}
	own := func(in situations, line string) call { return call{line: line, pgha: in, changes: 1} }
	// Patroni needs up to two loop_wait for each of these, or to recover from it.
	slow := func(in situations, line string) call { return call{line: line, pgha: in, patroni: small, changes: 1} }
	return []call{
		{line: "POST /pgha/restore/plan", body: `{"target": {"to_latest": true}}`, pgha: everywhere},
		{line: "POST /pgha/check-parameters", body: `{"parameters": {"work_mem": "8MB"}}`, pgha: everywhere},
		{line: "pghactl edit-config -p work_mem=NUMBER --force", pgha: everywhere, patroni: everywhere, changes: 1},
		both("PATCH /config", `{"postgresql": {"parameters": {"work_mem": "NUMBER"}}}`),
		both("pghactl reload main --force", ""),
		both("POST /reload", ""),
		both("pghactl restart main STANDBY --scheduled 2100-01-01T00:00Z --force", ""),
		both("pghactl flush main restart --force", ""),
		own(healthy, "pghactl apply -f "+declarationFile+" --force"),
		own(healthy, "pghactl rotate-password declared --force"),
		own(healthy, "pghactl account add anna --role viewer"),
		own(healthy, "pghactl account set-role anna --role operator"),
		own(healthy, "pghactl account set-password anna --password-file "+passwordFile+" --force"),
		own(healthy, "pghactl account remove anna --force"),
		// The time of these is that of copying or reading all data.
		own(small, "pghactl backup now"),
		own(small, "pghactl backup verify"),
		own(small, "pghactl check-pages"),
		slow(healthy, "pghactl pause --wait"),
		slow(healthy, "pghactl resume --wait"),
		slow(healthy, "pghactl restart main STANDBY --force"),
		{line: "pghactl switchover --candidate STANDBY --force", pgha: everywhere, patroni: everywhere, changes: 3},
		{
			line: "POST /switchover", body: `{"leader": "LEADER", "candidate": "STANDBY"}`,
			pgha: healthy, patroni: small, changes: 1,
		},
		own(small, "pghactl restart --rolling --interval 1s --force"),
		own(small, "pghactl drill --force"),
		slow(healthy, "pghactl failover --candidate STANDBY --force"),
		slow(small, "pghactl reinit main STANDBY --wait --force"),
	}
}

// untimed returns the commands and routes that are in no row, by reason. A test compares both lists with the product.
func untimed() map[string][]string {
	return map[string][]string{
		"They cannot be repeated, or need damage or an operation in progress": {
			"pghactl acknowledge-damage", "pghactl allow-unprotected", "pghactl backup adopt", "pghactl forget-slots",
			"pghactl member remove", "pghactl operations cancel", "pghactl remove", "pghactl restore abandon",
			"pghactl restore accept", "pghactl store delete", "/pgha/archive/drop", "/pgha/damage/acknowledge",
		},
		"They need another cluster, Kubernetes or a receiver of notifications": {
			"pghactl check-source", "pghactl convert", "pghactl demote-cluster", "pghactl promote-cluster",
			"pghactl notify", "pghactl ui",
		},
		"`NAME=upgrade` measures a major upgrade": {
			"pghactl upgrade", "pghactl upgrade finish", "pghactl upgrade revert", "/pgha/upgrade/check",
			"/pgha/upgrade/commits", "/pgha/upgrade/discarded", "/pgha/upgrade/failed-objects", "/pgha/upgrade/finish",
		},
		"A row of the table does the same work": {
			"DELETE /restart", "DELETE /switchover", "POST /failover", "POST /reinitialize", "POST /restart",
			"PUT /config", "/pgha/accounts/change", "/pgha/apply", "/pgha/rotate-password", "/pgha/store/apply",
			"POST /ui/actions/{action}", "POST /ui/settings/{name}",
		},
		"Only members send them": {
			"POST /failsafe", "/pgha/backup/standby", "/pgha/caught-up", "/pgha/damage/report", "/pgha/end-sessions",
			"/pgha/heartbeat", "/pgha/member", "/pgha/notices", "/pgha/notify", "/pgha/passwords", "/pgha/prewarm",
			"/pgha/rotate-token", "/pgha/successions",
		},
		"They belong to a browser's session; `NAME=ui` measures the event stream": {
			"GET /ui/events/{view}", "POST /ui/sign-in", "POST /ui/sign-out",
		},
	}
}

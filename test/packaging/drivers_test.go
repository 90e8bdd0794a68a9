//go:build image

package packaging

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"
)

const (
	// recoveryTarget is how soon a client should write again after a host is lost. It is reported, not asserted.
	recoveryTarget = 4500 * time.Millisecond
	// requestDeadline is the deadline, in seconds, that connect.md requires of drivers without TCP timeouts.
	requestDeadline = "10"
	writerSources   = "/src/test/packaging/testdata/client/"
)

// credentials is the part of init's output that a client needs.
type credentials struct {
	Token, Password string
	Connections     struct {
		Write     connectionStrings
		PoolWrite connectionStrings `json:"pool_write"`
		PoolRead  connectionStrings `json:"pool_read"`
	}
}

type connectionStrings struct{ URL, Libpq, JDBC string }

func (h *host) credentials() (c credentials) {
	h.t.Helper()
	if err := json.Unmarshal([]byte(h.run("pgha-agent init -o json")), &c); err != nil {
		h.t.Fatal(err)
	}
	return c
}

// driverWriter is a program in testdata/client with the arguments URL TABLE [DEADLINE]. It inserts 1, 2, 3 and so on, and
// reconnects and repeats the number after an error. For each attempt it prints the Unix time in milliseconds, and "ok" or
// the error.
type driverWriter struct {
	table string
	// inFlight is set if the writer waits for a response when the host is lost. The others usually send their next
	// statement to the lost host. TCP detects these cases in different ways.
	inFlight bool
}

// application is a host that runs writers.
type application struct {
	*host
	writers []driverWriter
}

func TestDrivers_SwitchoverAndHostLoss(t *testing.T) {
	hosts := startHosts(t)
	db1, db2, n := hosts[0], hosts[1], hosts[0].network
	app := &application{host: n.addClient()}
	app.build()
	for _, h := range hosts {
		h.upload(newPackage)
		h.run("apt install postgresql pgbouncer haproxy ./pgha_*.deb")
	}
	db1.run("pgha-agent init --pooler --hosts " + db1.address + "," + db2.address + "," + hosts[2].address)
	login := db1.credentials()
	for _, h := range hosts[1:] {
		h.run("echo " + login.Token + " | pgha-agent init --token -")
	}
	const voters = `pghactl list -o json | grep -c '"role": "quorum_standby"'`
	db1.waitFor(voters, "2")
	psql := func(query string) string {
		return fmt.Sprintf("PGPASSWORD=%s psql '%s' -XAtq -c '%s'", login.Password, login.Connections.PoolWrite.Libpq, query)
	}
	db1.waitFor(psql("SELECT 1"), "1")
	app.run("mkdir /etc/pgha")
	app.writeFile("/etc/pgha/ca.crt", db1.run("cat /etc/pgha/ca.crt"))
	app.start(login, func(table string) { db1.run(psql("CREATE TABLE " + table + " (n int PRIMARY KEY)")) })
	app.waitForWrites()

	// All writers use the pooler of db1, which is listed first. The worst case is that it also has the primary.
	for _, candidate := range []*host{db2, hosts[2], db1} {
		if candidate.run(sql("SELECT pg_is_in_recovery()")) == "t" {
			db1.show("pghactl switchover --force --candidate " + candidate.name)
			db1.waitFor(voters, "2")
			app.waitForWrites()
		}
	}
	app.expect("grep -v ' ok$' *.log", "")

	var locked []string
	for _, w := range app.writers {
		if w.inFlight {
			locked = append(locked, w.table)
		}
	}
	db1.run("(" + sql("BEGIN; LOCK "+strings.Join(locked, ",")+" IN SHARE MODE; SELECT pg_sleep(600)") + " app) &>/dev/null &")
	// After 200 ms, the longest delay of an ACK, the clients have nothing left to retransmit.
	db1.waitFor(sql("SELECT count(*) FROM pg_locks WHERE waitstart < now() - interval '200ms'"), fmt.Sprint(len(locked)))
	lostAt := db1.run("date +%s%3N && ip link set eth0 down")
	db1.vanish()
	app.waitForWrites()
	for _, w := range app.writers {
		app.reportRecovery(w, lostAt)
		acknowledged := app.run("grep -c ' ok$' " + w.table + ".log")
		db2.expect(psql("SELECT count(*) FROM "+w.table+" WHERE n <= "+acknowledged), acknowledged)
	}

	// The guide's example applies a repeated request once.
	db2.run(psql(n.example("connect.md", "sql") + "INSERT INTO accounts VALUES (1, 0)"))
	app.writeFile("deposit.py", n.example("connect.md", "python")+
		"import sys, uuid\nfor key in [uuid.uuid4()] * 2: deposit(sys.argv[1], key, 1, 5)")
	app.run(fmt.Sprintf("PGPASSWORD=%s python3 deposit.py '%s'", login.Password, login.Connections.PoolWrite.Libpq))
	db2.expect(psql("SELECT balance, attempts FROM accounts, requests"), "5|2")
}

func (a *application) build() {
	program := a.t.TempDir() + "/writer"
	build := exec.CommandContext(a.t.Context(), "go", "build", "-o", program, "testdata/client/writer.go")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		a.t.Fatalf("could not build the pgx writer: %v\n%s", err, out)
	}
	mustPodman(a.t, "cp", program, a.container()+":/root/")
	a.run("javac -d . " + writerSources + "Writer.java")
	a.show("dpkg-query -W python3-psycopg libpq5 node-pg libpostgresql-jdbc-java")
}

// start runs each driver with the printed string, and through the local proxy of connect.md.
func (a *application) start(login credentials, createTable func(string)) {
	a.writeFile("haproxy.cfg", a.network.example("connect.md", "haproxy"))
	a.run("haproxy -D -f haproxy.cfg")
	urls, hosts := login.Connections.PoolWrite, regexp.MustCompile(`([\d.]+:6432,?)+`)
	// As pooling.md advises for this version of PgBouncer.
	urls.JDBC = strings.Replace(urls.JDBC, "&prepareThreshold=0", "", 1)
	launch := func(name, program, url, deadline string) {
		for _, w := range []driverWriter{{name, false}, {name + "_in_flight", true}} {
			createTable(w.table)
			a.run(fmt.Sprintf("PGPASSWORD=%s %s '%s' %s %s &>%[4]s.log &", login.Password, program, url, w.table, deadline))
			a.waitFor("head -1 "+w.table+".log | wc -l", "1")
			a.run("! grep -v ' ok$' " + w.table + ".log")
			a.writers = append(a.writers, w)
		}
	}
	for _, d := range []struct{ name, program, url, deadline string }{
		{"node", "node " + writerSources + "writer.js", urls.Libpq, requestDeadline},
		{"psycopg", "python3 " + writerSources + "writer.py", urls.Libpq, ""},
		{"pgx", "./writer", urls.Libpq, requestDeadline},
		{"jdbc", "java -XX:TieredStopAtLevel=1 -cp /usr/share/java/postgresql.jar:. Writer", urls.JDBC, ""},
	} {
		launch(d.name, d.program, d.url, d.deadline)
		launch(d.name+"_proxy", d.program, hosts.ReplaceAllString(d.url, "localhost:6432"), "")

		// The string for reads must lead to a standby, which rejects the statement.
		read := login.Connections.PoolRead.Libpq
		if d.url == urls.JDBC {
			read = login.Connections.PoolRead.JDBC
		}
		pid := a.run(fmt.Sprintf("PGPASSWORD=%s %s '%s' %s &>%[4]s.read & echo $!", login.Password, d.program, read, d.name))
		a.waitFor("grep -om1 'read-only transaction' "+d.name+".read || tail -3 "+d.name+".read", "read-only transaction")
		a.run("kill " + pid)
	}
}

// waitForWrites waits until every writer has committed ten more rows. psycopg prepares a statement after five.
func (a *application) waitForWrites() {
	a.t.Helper()
	a.waitFor(fmt.Sprintf(`awk '{ last[FILENAME] = $0 } $1 > %d && $2 == "ok" { n[FILENAME]++ }
		END { for (f in last) if (n[f] < 10) print f, last[f] }' *.log`, time.Now().UnixMilli()), "")
}

// reportRecovery logs how long after lostAt, a Unix time in milliseconds, the writer committed again.
func (a *application) reportRecovery(w driverWriter, lostAt string) {
	a.t.Helper()
	out := a.run(fmt.Sprintf(`awk -v lost=%s '$1 < lost { next } $2 != "ok" { errors = errors "\n" $0 }
		errors && $2 == "ok" { print $1 - lost errors; exit }' %s.log`, lostAt, w.table))
	first, failures, _ := strings.Cut(out, "\n")
	millis, err := strconv.Atoi(first)
	if err != nil {
		a.t.Fatalf("%s was not affected by the loss of the host", w.table)
	}
	took, verdict := time.Duration(millis)*time.Millisecond, "met"
	if took > recoveryTarget {
		verdict = "MISSED"
	}
	a.t.Logf("%-24s wrote again after %4.1f s (target of %s %s)\n%s", w.table, took.Seconds(), recoveryTarget, verdict, failures)
}

//go:build image

package packaging

import (
	"encoding/pem"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"

	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"
)

// serveS3 serves the bucket "backups" at example.com on all hosts. The key "writer" has full access, and "reader" can
// only read. The CA is s3.crt in sharedDir.
func (n *network) serveS3() {
	backend := s3mem.New()
	next := gofakes3.New(backend).Server()
	listener, err := net.Listen("unix", n.shared+"/s3")
	if err != nil || backend.CreateBucket("backups") != nil {
		n.t.Fatal("could not start the S3 server: ", err)
	}
	handler := func(w http.ResponseWriter, r *http.Request) {
		key := r.Header.Get("Authorization")
		if strings.Contains(key, "=writer/") || strings.Contains(key, "=reader/") && r.Method != http.MethodPut {
			next.ServeHTTP(w, r)
			return
		}
		_, _ = io.Copy(io.Discard, r.Body)
		http.Error(w, "<Error><Code>AccessDenied</Code></Error>", http.StatusForbidden)
	}
	server := &httptest.Server{Listener: listener, Config: &http.Server{Handler: http.HandlerFunc(handler)}}
	server.StartTLS()
	n.t.Cleanup(server.Close)
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	if err := os.WriteFile(n.shared+"/s3.crt", ca, 0o644); err != nil {
		n.t.Fatal(err)
	}
	for _, h := range n.hosts {
		h.run("echo 127.0.0.1 example.com >>/etc/hosts && " +
			"systemd-run --socket-property ListenStream=127.0.0.1:443 /lib/systemd/systemd-socket-proxyd " + sharedDir + "/s3")
	}
}

func TestPackage_BucketAndHostNames(t *testing.T) {
	n := newNetwork(t)
	first, second := n.add("db1"), n.add("db2")
	p := &production{cluster: &cluster{t: t, hosts: n.hosts}}
	n.serveS3()
	for i, h := range n.hosts {
		other := n.hosts[1-i]
		h.run("echo " + other.address + " " + other.name + " >>/etc/hosts")
		h.upload(oldPackage)
		h.run("apt install postgresql pgbouncer haproxy pgbackrest ./pgha_*.deb")
	}
	command := "PGBACKREST_REPO1_STORAGE_CA_FILE=" + sharedDir + "/s3.crt " +
		strings.NewReplacer(",db3", "", "bucket/prefix?", "backups/main?endpoint=example.com&").Replace(
			documented(t, "pgha-agent init --hosts db1,db2,db3 --pooler --backup 's3://bucket/prefix?region=eu-west-1'"))
	export := documented(t, "export PGBACKREST_REPO1_S3_KEY=KEY_ID PGBACKREST_REPO1_S3_KEY_SECRET")
	read := documented(t, "read -rs PGBACKREST_REPO1_S3_KEY_SECRET")
	withKey := func(key string) string {
		return strings.Replace(export, "KEY_ID", key, 1) + "; " + read + " <<<the-secret; " + command
	}
	first.expectRefusal("PGBACKREST_REPO1_S3_KEY_SECRET=the-secret "+command, "the credentials or another required option")
	first.expectRefusal(withKey("unknown"), "could not read the repository")
	first.expectRefusal(withKey("reader"), "could not write to the repository")
	output := first.show(withKey("writer"))
	p.psql = p.printedPsql(first.run("pgha-agent init"))
	second.show(p.printedJoin(output))
	p.waitForStandbys(first, 1)
	p.waitForPoolers(first, 2)
	p.waitForBackup()
	second.expect("stat -c '%U:%G %a' $(grep -rl the-secret /etc /var/lib/pgha) | uniq", "root:postgres 640")

	// The other host has the credentials too.
	w := startWriter(first, p.cluster)
	first.show("pghactl switchover --force")
	w.expectNoError("switchover")
	p.waitForStandbys(first, 1)
	_, standbys := p.primary()
	if out := first.show("pghactl backup now --type incremental"); !strings.Contains(out, " on "+standbys[0].name+" and ") {
		t.Error("the backup did not run on the standby")
	}
	standbys[0].waitFor("journalctl -u pgha-backup | grep -cm1 'program started'", "1")
}

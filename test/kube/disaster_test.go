//go:build kube

package kube_test

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
)

// The test cluster has only local volumes, so all members run on the node that has the backups.
const backupValues = "backupStorage: {volume: {enabled: true, size: 1Gi, accessModes: [ReadWriteOnce]}}\n"

// waitForBackupList waits until the output of pghactl backup list matches pattern.
func (r *release) waitForBackupList(pattern string) {
	r.t.Helper()
	r.waitFor(pattern+" in the list of backups", func() error {
		out, err := r.exec(r.primary(), "pghactl", "backup", "list")
		if err == nil && !regexp.MustCompile(pattern).MatchString(out) {
			err = fmt.Errorf("the list is:\n%s", out)
		}
		return err
	})
}

// archiveWAL waits until everything that is committed is in the repository.
func (r *release) archiveWAL() {
	r.t.Helper()
	segment := r.must(r.psql(r.primary(), "SELECT pg_walfile_name(pg_switch_wal())"))
	r.waitFor("the archiving of "+segment, func() error {
		_, err := r.exec(r.primary(), "sh", "-c", "ls /backups/pgbackrest/archive/*/*/*/"+segment+"-*")
		return err
	})
}

// Everything except the backup volume is deleted, and the release is installed again with dataSource.
func TestKube_NewClusterFromBackups(t *testing.T) {
	const backup = "backup: {to: /backups/pgbackrest, logical: {to: /backups/dumps}}\n"
	r := newParallelRelease(t, "backups")
	r.install(backupValues + backup)
	r.waitHealthy(3)
	r.waitForBackupList(fullBackup)
	r.waitForBackupList(completeDump)
	if out := r.must(r.exec(r.primary(), "pgbackrest", "info")); !strings.Contains(out, "full backup:") {
		t.Errorf("pgbackrest info does not find the backups:\n%s", out)
	}
	r.must(r.psql(r.primary(), "CREATE TABLE orders AS SELECT generate_series(1, 1000)"))
	r.archiveWAL()

	// The role admin keeps the password that it has in the backup.
	admin := fmt.Sprintf("credentials: {admin: %q}\n", r.secretKey(fullName+"-credentials", "admin"))
	r.uninstall()
	r.kubectl("delete", "pvc,secret", "--selector", "app.kubernetes.io/instance=pg")
	r.install(backupValues + backup + admin + "dataSource: {backup: /backups/pgbackrest}")
	r.waitHealthy(3)
	if got := r.must(r.psql(r.primary(), "SELECT count(*) FROM orders")); got != "1000" {
		t.Fatalf("the new cluster has %s of 1000 rows", got)
	}
	r.helmTest()
	r.must(r.exec(r.primary(), "pghactl", "backup", "adopt", "--force"))
	r.must(r.psql(r.primary(), "INSERT INTO orders VALUES (0)"))
	r.archiveWAL()
}

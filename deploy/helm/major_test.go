//go:build kube

package helm_test

import "testing"

// The image pgha:major has PostgreSQL 15 and 18; see testdata/kube/Dockerfile. This test is not parallel, because any
// error of the writer fails it, including the timeouts of a saturated machine.
func TestKubeMajor_UpgradesWhenVersionChanges(t *testing.T) {
	const (
		values = quorumMode + pinnedPooler + patroniTimeouts +
			"store: {type: kubernetes}\nproxy: {enabled: false}\nwalPersistence: {enabled: true}\n"
		upgraded = values + "image: {tag: major}\npostgresVersion: 18\n"
		on18     = `SELECT current_setting('server_version') LIKE '18.%'`
	)
	r := newRelease(t, "major")
	r.valuesFiles = append(r.valuesFiles, "pgha/profiles/laptop.yaml")
	r.install(values + "postgresVersion: 15")
	r.waitHealthy(3)
	r.waitForQuorumMode()
	r.waitForPoolers("localhost/pgha:latest")
	r.waitForParameter(`SELECT current_setting('server_version') LIKE '15.%'`)
	w := r.startWriter(poolerService, pooledWriteTimeout)

	_, before, _ := w.counts()
	w.measure("image and postgresVersion changed", func() {
		r.runNotes(r.install(upgraded), " wait ")
		r.waitForParameter(on18)
	})
	if _, after, err := w.counts(); after > before {
		t.Errorf("the writer had %d errors, the last one: %v", after-before, err)
	}
	for _, p := range r.pods("member") {
		r.must(r.exec(&p, "sh", "-c", `test "$(realpath "$PATRONI_POSTGRESQL_DATA_DIR/pg_wal" | cut -d/ -f1-5)" = /var/lib/postgresql/wal`))
	}

	// A new container must choose the new programs, and a clone must be able to lead.
	r.waitForQuorumMode()
	old := r.primary()
	w.measure("upgraded primary evicted", func() { r.evict(old); r.waitForNewPrimary(old) })
	r.waitForParameter(on18)
	r.helmTest()
	w.verify()
}

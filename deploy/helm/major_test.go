//go:build kube

package helm_test

import (
	"fmt"
	"strconv"
	"testing"
)

// The image pgha:major is built with PG_PREVIOUS; see tools/image.sh. It has a newer C library, so the cluster uses a
// locale whose sort order does not depend on that. This test is not parallel, because any error of the writer fails it,
// including the timeouts of a saturated machine.
func TestKubeMajor_UpgradesWhenVersionChanges(t *testing.T) {
	const (
		values = quorumMode + pinnedPooler + patroniTimeouts + "initdb: [{locale: C.UTF-8}, data-checksums]\n" +
			"store: {type: kubernetes}\nproxy: {enabled: false}\nwalPersistence: {enabled: true}\n"
		selectMajor = `SELECT current_setting('server_version_num')::int / 10000`
	)
	r := newRelease(t, "major")
	r.valuesFiles = append(r.valuesFiles, "pgha/profiles/laptop.yaml")
	r.install(values)
	r.waitHealthy(3)
	r.waitForQuorumMode()
	r.waitForPoolers("localhost/pgha:latest")
	previous, err := strconv.Atoi(r.must(r.psql(r.primary(), selectMajor)))
	if err != nil {
		t.Fatal(err)
	}
	next := max(previous+1, 18) // as in tools/image.sh
	upgraded := fmt.Sprintf("%simage: {tag: major}\npostgresVersion: %d\n", values, next)
	onNext := fmt.Sprint(selectMajor, " = ", next)
	w := r.startWriter(poolerService, pooledWriteTimeout)

	_, before, _ := w.counts()
	w.measure("image and postgresVersion changed", func() {
		r.runNotes(r.install(upgraded), " wait ")
		r.waitForParameter(onNext)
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
	r.waitForParameter(onNext)
	r.helmTest()
	w.verify()
}

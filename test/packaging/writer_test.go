//go:build image

package packaging

import (
	"fmt"
	"strconv"
	"strings"
)

// writer inserts 20 rows per second in one session, and reconnects after an error.
type writer struct {
	host    *host
	cluster *cluster
	// The rows before index first may have been discarded by a restore. Those before reported belong to earlier steps, as
	// does the text in errors.
	first, reported int
	errors          string
}

func startWriter(h *host, c *cluster) *writer {
	h.run(c.query("CREATE TABLE writes (id uuid DEFAULT gen_random_uuid())"))
	h.run(`cat >writer.sh <<'EOF'
while sleep 0.05; do
    ` + c.psql + ` -XAtq <<<'INSERT INTO writes DEFAULT VALUES RETURNING id, extract(epoch FROM now()) \watch 0.05'
done >>/root/acknowledged 2>>/root/errors
EOF
touch acknowledged errors && systemd-run --unit writer bash /root/writer.sh`)
	w := &writer{host: h, cluster: c}
	w.progress()
	return w
}

// progress waits for further commits, and returns all that were acknowledged, as "id|time".
func (w *writer) progress() []string {
	w.host.t.Helper()
	before := w.host.run("wc -l <acknowledged")
	w.host.waitFor(fmt.Sprintf("[ $(wc -l <acknowledged) -gt $((%s + 5)) ] && echo ok || tail -n 3 errors", before), "ok")
	return strings.Fields(w.host.run("cat acknowledged"))
}

func (w *writer) expectStored(rows []string) {
	w.host.t.Helper()
	stored := map[string]bool{}
	for id := range strings.FieldsSeq(w.host.run(w.cluster.query("SELECT id FROM writes"))) {
		stored[id] = true
	}
	for _, row := range rows {
		if id, _, _ := strings.Cut(row, "|"); !stored[id] {
			w.host.t.Fatalf("UNSAFE: the acknowledged row %s is lost", row)
		}
	}
}

// finishStep checks that the writer continues and has lost no row. It logs the longest gap since the previous step, and
// returns the errors since then.
func (w *writer) finishStep(name string) string {
	w.host.t.Helper()
	rows := w.progress()
	w.expectStored(rows[w.first:])
	var gap, last float64
	for i, row := range rows[w.reported:] {
		_, text, _ := strings.Cut(row, "|")
		at, _ := strconv.ParseFloat(text, 64)
		if i > 0 {
			gap = max(gap, at-last)
		}
		last = at
	}
	added := strings.TrimPrefix(w.host.run("sed /^NOTICE:/d errors"), w.errors) // PgBouncer announces a long wait
	w.errors, w.reported = w.errors+added, len(rows)-1
	w.host.t.Logf("%s: longest gap between two writes: %.2f s; errors: %.1000q", name, gap, added)
	return added
}

func (w *writer) expectNoError(step string) {
	w.host.t.Helper()
	if w.finishStep(step) != "" {
		w.host.t.Errorf("%s: the writer got an error", step)
	}
}

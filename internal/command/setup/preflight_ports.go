package setup

import (
	"context"
	"fmt"
	"net"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/hostfile"
)

// releasePorts returns the changes that stop the unused services of Debian's packages. It fails if anything else uses
// one of the member's ports.
func (d delta) releasePorts(ctx context.Context) (changes []change, _ error) {
	h := d.next
	released := map[int]bool{h.Port: h.Adoption != nil}
	if h.Adoption == nil && !h.IsWitness() && !hasRun(h, d.t.config) {
		unused, err := unusedDebianClusters(ctx, h.Port)
		if err != nil {
			return nil, err
		}
		for _, c := range unused {
			released[h.Port] = true
			text := fmt.Sprintf("Disabled the empty PostgreSQL cluster %s. Its files remain in %s.", c, c.dataDir)
			changes = append(changes, change{text, c.disable})
		}
	}
	if h.Pooler {
		stop, active, err := disablePackagedPgBouncer(ctx)
		if err != nil {
			return nil, err
		}
		changes = append(changes, stop...)
		released[hostfile.WritePort] = active
	}
	return changes, d.checkPorts(ctx, released)
}

// checkPorts verifies that the ports of the parts to be added are free, except those that are about to be released.
func (d delta) checkPorts(ctx context.Context, released map[int]bool) error {
	h := d.next
	isServer := d.old == nil && !h.IsWitness()
	addsEtcd := h.Voter && (d.old == nil || d.t.seat == unseated && !unitIs(ctx, "pgha-etcd", "active"))
	byName := hostfile.Ports()
	byName["server"] = h.Port
	for _, part := range []struct {
		added             bool
		name, hint, ports string
	}{
		{isServer, "PostgreSQL", ", choose another port with --port, or have pgha manage it with --adopt", "server"},
		{isServer, "the REST API", ", for example Patroni", "rest"},
		{addsEtcd, "the embedded etcd", ", for example another etcd", "etcdClient etcdPeer"},
		{d.t.backup.Archives(), "backups", ", for example pgBackRest's own service", "backup"},
		{
			isServer, "the proxy", ", for example the service haproxy",
			"primary replica health pooledPrimary pooledReplica proxyMetrics",
		},
		// An interrupted run may have started the pooler.
		{
			addsPooler(d.old, h) && !unitIs(ctx, "pgha-pooler", "active"), "the pooler", "",
			"write read writeMetrics readMetrics",
		},
	} {
		for name := range strings.FieldsSeq(part.ports) {
			port := byName[name]
			if !part.added || released[port] {
				continue
			}
			l, err := new(net.ListenConfig).Listen(ctx, "tcp", ":"+strconv.Itoa(port))
			if err != nil {
				return errhint.With(fmt.Errorf("port %d is not available for %s: %w", port, part.name, err),
					"stop the program that uses it%s\nto find it, run: ss -ltnp sport = :%d", part.hint, port)
			}
			_ = l.Close()
		}
	}
	return nil
}

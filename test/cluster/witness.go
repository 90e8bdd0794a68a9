package cluster

import (
	"context"
	"time"
)

// Witness writes directly to every server over sessions that it never abandons, like a client that has missed a
// failover. A standby rejects its writes. Two servers that both accept them are a split brain, wherever the proxy
// points.
type Witness struct {
	Writers []*Writer
	Ledger  *Ledger // shared by all writers
}

// StartWitness opens the sessions. The ledger's table must exist already.
func (c *Cluster) StartWitness(ctx context.Context, hz int) (*Witness, error) {
	w := &Witness{Ledger: NewLedger()}
	for _, m := range c.Members {
		writer, err := c.StartWriter(ctx, WriterOptions{
			DSN: m.DSN(), Hz: hz, Sessions: 1, Unreachable: true,
			// Longer than any fault, so that the response to a write sent before a freeze is received after the thaw.
			StatementTimeout: 10 * time.Minute, Retry: 50 * time.Millisecond,
			Ledger: w.Ledger,
		})
		if err != nil {
			w.Stop()
			return nil, err
		}
		w.Writers = append(w.Writers, writer)
	}
	return w, nil
}

// Stop closes all sessions and returns the report for all servers.
func (w *Witness) Stop() Report {
	for _, writer := range w.Writers {
		writer.Stop()
	}
	return w.Ledger.Report()
}

package pooler

import "context"

// UnusedSessions returns the process IDs of the server connections that the poolers keep for pools without clients.
// Ending them affects no client. A pooler that does not respond contributes none.
func (m *Manager) UnusedSessions(ctx context.Context) (pids []int) {
	targets := m.open(ctx, m.opts.Settings())
	defer closeAll(targets)
	for _, t := range targets {
		if t.err != nil {
			continue
		}
		unused := map[[2]string]bool{}
		for _, pool := range t.pools {
			unused[[2]string{pool["database"], pool["user"]}] = pool.number("cl_active")+pool.number("cl_waiting") == 0
		}
		servers, _ := t.query(ctx, "SHOW SERVERS")
		for _, server := range servers {
			if server["link"] == "" && unused[[2]string{server["database"], server["user"]}] {
				pids = append(pids, int(server.number("remote_pid")))
			}
		}
	}
	return pids
}

package agentcmd

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/api"
	apiaccount "github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// Normally a route or an operation is for administrators, and its changes are recorded. This test lists every
// exception in a complete agent, so a new one fails it. Add a new open or public route to searchRoutes in
// test/integration too.
func TestRoutes_RolesAndAudit(t *testing.T) {
	const (
		open, public = "open", "public"
		viewer       = string(apiaccount.Viewer)
		operator     = string(apiaccount.Operator)
		settings     = "public unless pgha.tls is required"
		unrecorded   = "not recorded"
	)
	want := map[string]string{
		"GET /liveness": open, "GET /readiness": open, "GET /pgha/weight": open,
		"GET /ui": open, // checks its sessions itself

		"GET /cluster": public, "GET /config": settings, "GET /failsafe": public, "GET /history": public,
		"GET /metrics": public, "GET /patroni": public, "GET /pgha/caught-up": public, "GET /pgha/installed": public,
		"GET /pgha/operations": public, "GET /pgha/status": public, "GET /pgha/why": public,
		"GET /pgha/backup/tools": public,

		"GET /pgha/oldest-writer": operator,
		"GET /pgha/backup":        viewer, "GET /pgha/poolers": viewer, "GET /pgha/store": viewer,

		"POST /switchover": operator, "DELETE /switchover": operator, "POST /restart": operator,
		"DELETE /restart": operator, "POST /reload": operator, "GET /pgha/doctor": operator,
		"PATCH /config":         operator, // only pause
		"POST /pgha/operations": operator, // only these kinds, with these parameters
		"operation backup":      "[repo type]", "operation dump": "[]",

		// Checks that change nothing.
		"POST /pgha/check-parameters": unrecorded, "POST /pgha/restore/plan": unrecorded,
		"POST /pgha/upgrade/check": unrecorded,
		// Traffic between members.
		"POST /failsafe": unrecorded, "POST /pgha/backup/standby": unrecorded, "POST /pgha/passwords": unrecorded,
		"POST /pgha/prewarm": unrecorded,
		// A notice has its own signature, because its sender may have newer credentials than a returned host.
		"POST /pgha/notices": open + unrecorded,
		// Steps of pgha-agent rotate-token, which records the rotation itself.
		"POST /pgha/end-sessions": unrecorded, "POST /pgha/rotate-token": unrecorded,
		// Its actions are requests or writes in the name of the user, which are recorded.
		"POST /ui": unrecorded,
	}
	p, path := wiredAgent(t)
	host := p.newFeatures(path, zap.NewNop())
	got := map[string]string{}
	for key, r := range p.rest.Routes() {
		switch {
		case r.Access == api.Open:
			got[key] = open
		case r.Access == api.Public:
			got[key] = public
		case r.Access == api.Settings:
			got[key] = settings
		case r.Role != "" && r.Role != apiaccount.Administrator:
			got[key] = string(r.Role)
		}
		if !strings.HasPrefix(key, "GET ") && r.Action == "" {
			got[key] += unrecorded
		}
	}
	for kind, o := range host.Operations() {
		if o.OperatorParams != nil {
			got["operation "+kind] = fmt.Sprint(o.OperatorParams)
		}
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("exceptions (-listed +found):\n%s", diff)
	}
}

// wiredAgent returns the parts of an agent that has not been started, and its configuration file.
func wiredAgent(t *testing.T) (*parts, string) {
	dir := t.TempDir()
	path := filepath.Join(dir, "pgha.yml")
	text := fmt.Sprintf(`{scope: main, name: a, etcd3: {hosts: "127.0.0.1:1"},
  restapi: {listen: "127.0.0.1:8008"},
  postgresql: {listen: "127.0.0.1:5432", data_dir: %q, bin_dir: %q,
    authentication: {superuser: {username: postgres}, replication: {username: replicator}}}}`,
		filepath.Join(dir, "data"), pgtest.BinDir(t))
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	c, err := config.Load(path, nil)
	if err != nil {
		t.Fatal(err)
	}
	c.RestAPI.Listen = "127.0.0.1:0"
	p, err := wire(c, path, flags{}, fencer.Options{}, nil, zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = p.rest.Stop(t.Context()) // it has served nothing
		p.close()
	})
	return p, path
}

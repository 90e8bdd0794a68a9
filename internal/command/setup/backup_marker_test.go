package setup

import (
	"os"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature/backup/repo"
)

func TestBackupMarker_FurtherHostMustFindIt(t *testing.T) {
	dir := t.TempDir()
	first := firstHost(t, func(o *Options) { o.Backup = dir })
	o := defaults()
	o.Hosts, o.Token = nil, first.Token()
	second, err := planNew(t, o, testMachine(t, "db2", "10.0.0.2", "15"))
	if err != nil {
		t.Fatal(err)
	}
	tool := repo.New(config.Backup{PgBackRest: first.backup.PgBackRest}, repo.Local{})
	request := func(p *planned) probeRequest {
		return probeRequest{Cluster: p.Cluster, Markers: p.repository().tokenMarkers()}
	}
	// An earlier attempt has left a marker under the mount point.
	if err := request(firstHost(t, func(o *Options) { o.Backup = dir })).writeMarkers(tool); err != nil {
		t.Fatal(err)
	}
	if got := request(second).findMarkers(tool, ""); !strings.Contains(got.Problem, "does not share") {
		t.Errorf("got %+v for a directory that the first host has not marked", got)
	}
	if err := request(first).writeMarkers(tool); err != nil {
		t.Fatal(err)
	}
	files, _ := os.ReadDir(dir)
	if got := request(second).findMarkers(tool, ""); got.Problem != "" || len(files) != 2 {
		t.Errorf("got %+v for a shared directory with the files %v", got, files)
	}
}

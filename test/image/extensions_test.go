//go:build image

package image

import (
	"fmt"
	"strings"
	"testing"
)

// Row n has the vector [n,0,0] and the point (n 0). An index of this size spans many pages.
const (
	createPlaces = `CREATE EXTENSION vector; CREATE EXTENSION postgis;
		CREATE TABLE places (n int, embedding vector(3), location geometry(Point));
		CREATE INDEX places_embedding ON places USING hnsw (embedding vector_l2_ops);
		CREATE INDEX places_location ON places USING gist (location)`
	insertPlaces = `INSERT INTO places SELECT n, ARRAY[n, 0, 0]::vector, ST_MakePoint(n, 0) FROM generate_series(%d, %d) n`
)

// The image is built with EXTRA_PACKAGES. The indexes of pgvector and PostGIS reach the standbys only through the WAL.
func TestImage_ExtensionsSurviveFailover(t *testing.T) {
	t.Parallel()
	net := network(t)
	containers := map[string]string{}
	for _, host := range []string{"a", "b", "c"} {
		args := []string{"--network", net + ":alias=" + host, "-e", "POSTGRES_PASSWORD=" + password}
		if host != "a" {
			args = append(args, "-e", "PGHA_JOIN=a,b,c")
		}
		containers[host] = start(t, host, append(args, "pgha:extensions")...)
		waitForCluster(t, containers[host], len(containers)-1)
	}
	a, b := containers["a"], containers["b"]
	until(t, "etcd has three voters", func() (bool, string) {
		for _, host := range []string{"b", "c"} {
			out, err := try(t.Context(), "podman", "exec", containers[host], "cat", "/var/lib/postgresql/data/pgdata.pgha/etcd.log")
			if !strings.Contains(out, "promoted to a voter") {
				return false, fmt.Sprint(tail(out, 3), err)
			}
		}
		return true, ""
	})
	for _, query := range []string{createPlaces, fmt.Sprintf(insertPlaces, 1, 1000)} {
		if _, err := write(t, a, "a", query); err != nil {
			t.Fatal(err)
		}
	}
	for _, name := range containers {
		waitForPlaces(t, name, 1000) // a commit does not wait for replay
	}
	waitForVoters(t, a)

	podman(t, "kill", a)
	// The killed member is listed as the leader until the failover.
	until(t, "another member accepts writes", func() (bool, string) {
		out, err := write(t, b, "b,c", "SELECT 1")
		return err == nil, fmt.Sprint(out, err)
	})
	leader := waitForCluster(t, b, 1)
	if leader == "a" {
		t.Fatal("the killed member is the leader")
	}
	waitForWrites(t, containers[leader])
	checkIndexScans(t, containers[leader], 500)
	if _, err := write(t, b, leader, fmt.Sprintf(insertPlaces, 1001, 2000)); err != nil {
		t.Fatal(err)
	}

	podman(t, "start", a)
	waitForCluster(t, a, 2)
	for _, name := range containers {
		waitForPlaces(t, name, 2000)
		checkIndexScans(t, name, 500)
		checkIndexScans(t, name, 1500)
	}
}

func waitForPlaces(t *testing.T, name string, rows int) {
	t.Helper()
	until(t, fmt.Sprintf("%s has %d rows", name, rows), func() (bool, string) {
		out, err := sql(t, name, "SELECT count(*) FROM places")
		return out == fmt.Sprint(rows), fmt.Sprint(out, err)
	})
}

// checkIndexScans checks that a nearest-neighbor search in each index finds row n.
func checkIndexScans(t *testing.T, name string, n int) {
	t.Helper()
	for index, distance := range map[string]string{
		"places_embedding": fmt.Sprintf("embedding <-> '[%d,1,0]'", n),
		"places_location":  fmt.Sprintf("location <-> ST_MakePoint(%d, 1)", n),
	} {
		query := "SELECT n FROM places ORDER BY " + distance + " LIMIT 1"
		out, err := sql(t, name, "SET enable_seqscan = off; EXPLAIN "+query+"; "+query)
		if err != nil || !strings.Contains(out, "Index Scan using "+index) || tail(out, 1) != fmt.Sprint(n) {
			t.Errorf("%s: want row %d from %s, got %v\n%s", name, n, index, err, out)
		}
	}
}

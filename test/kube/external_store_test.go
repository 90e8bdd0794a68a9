//go:build kube

package kube_test

import (
	"crypto/x509"
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

const (
	storeGuide = "../../docs/how-to/consensus-store.md"
	// storeServers is the size of an external store, which therefore survives the loss of one server.
	storeServers = 3
)

// valuesFromGuide returns the YAML block of a guide that contains text, after replacing pairs of old and new strings.
func valuesFromGuide(t *testing.T, guide, text string, replacements ...string) string {
	t.Helper()
	for _, block := range regexp.MustCompile("(?s)```yaml\n(.*?)```").FindAllStringSubmatch(readFile(t, guide), -1) {
		if strings.Contains(block[1], text) {
			return strings.NewReplacer(replacements...).Replace(block[1])
		}
	}
	t.Fatalf("%s has no YAML block with %q", guide, text)
	return ""
}

// exposeServers creates a headless Service for servers in the control plane's network, and returns its domain and their
// addresses. Server N is SERVICE-N in that domain, and the SRV records of portName list all servers.
func (n *namespace) exposeServers(service, portName string) (domain string, addresses []string, ports []int) {
	n.t.Helper()
	domain = service + "." + n.name + ".svc.cluster.local"
	objects := []string{fmt.Sprintf(`{apiVersion: v1, kind: Service, metadata: {name: %s},
		spec: {clusterIP: None, ports: [{name: %s, port: 1}]}}`, service, portName)}
	for i := range storeServers {
		host, port := fmt.Sprint(service, "-", i), pgtest.FreePort(n.t)
		addresses, ports = append(addresses, fmt.Sprintf("%s.%s:%d", host, domain, port)), append(ports, port)
		objects = append(objects, fmt.Sprintf(`{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4,
			metadata: {name: %[1]s, labels: {kubernetes.io/service-name: %[2]s}},
			ports: [{name: %[3]s, port: %[4]d}], endpoints: [{hostname: %[1]s, addresses: [%[5]s]}]}`,
			host, service, portName, port, controlPlane))
	}
	n.apply(`{apiVersion: v1, kind: List, items: [` + strings.Join(objects, ", ") + `]}`)
	return domain, addresses, ports
}

// writeServerFile writes a file that a program from pgtest.Launch can read, and returns its path.
func writeServerFile(t *testing.T, dir, name, content string) string {
	t.Helper()
	path := filepath.Join(dir, name)
	if err := pgtest.WriteProgram(path, []byte(content)); err != nil {
		t.Fatal(err)
	}
	return path
}

// startZooKeeper runs an ensemble with the given client ports.
func startZooKeeper(t *testing.T, ports []int) (servers []*pgtest.Postmaster) {
	t.Helper()
	config := "tickTime=2000\ninitLimit=10\nsyncLimit=5\nadmin.enableServer=false\n"
	for i, port := range ports {
		config += fmt.Sprintf("server.%d=%s:%d;%s:%d\n", i+1, pgtest.FreeAddress(t), pgtest.FreePort(t), controlPlane, port)
	}
	for i := range ports {
		dir := pgtest.Dir(t)
		writeServerFile(t, dir, "myid", fmt.Sprint(i+1))
		servers = append(servers, pgtest.Launch(t, "java", []string{
			"-Xrs", // otherwise SIGQUIT, with which the test stops a server, only prints the threads
			"-Xmx128m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData",
			"-Dorg.slf4j.simpleLogger.defaultLogLevel=error",
			"-cp", "/usr/share/java/zookeeper.jar:/usr/share/java/slf4j-simple.jar",
			"org.apache.zookeeper.server.quorum.QuorumPeerMain", writeServerFile(t, dir, "zoo.cfg", config+"dataDir="+dir),
		}, nil))
	}
	return servers
}

// startEtcd runs a cluster that serves the given addresses with the certificate in a Secret, and requires a client
// certificate from the same CA.
func (r *release) startEtcd(secret string, addresses []string, ports []int) (servers []*pgtest.Postmaster) {
	r.t.Helper()
	dir := pgtest.Dir(r.t)
	file := func(key string) string { return writeServerFile(r.t, dir, key, r.secretKey(secret, key)) }
	ca, cert, key := file("ca.crt"), file("tls.crt"), file("tls.key")
	var peers []string
	for i := range ports {
		peers = append(peers, fmt.Sprintf("etcd-%d=http://%s", i, pgtest.FreeAddress(r.t)))
	}
	for i, port := range ports {
		name, peer, _ := strings.Cut(peers[i], "=")
		servers = append(servers, pgtest.Launch(r.t, "etcd", []string{
			"--name", name, "--data-dir", filepath.Join(dir, name), "--logger=zap", "--log-level=error",
			"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--initial-cluster", strings.Join(peers, ","),
			"--listen-client-urls", fmt.Sprintf("https://%s:%d", controlPlane, port),
			"--advertise-client-urls", "https://" + addresses[i],
			"--client-cert-auth", "--trusted-ca-file", ca, "--cert-file", cert, "--key-file", key,
		}, []string{"GOTRACEBACK=none"}))
	}
	return servers
}

// checkExternalStore installs three members on a store, and fails over before and after the loss of one of its servers.
func (r *release) checkExternalStore(values string, servers []*pgtest.Postmaster) {
	r.t.Helper()
	r.install(values + withoutProxy) // the proxies do not use the store
	w := r.startWriter(fullName+"-primary", defaultWriteTimeout)
	r.waitHealthy(3)
	r.waitForQuorumMode()
	r.checkPoliciesAreEnforced()
	if own := r.kubectl("get", "leases,statefulsets", "--output", "name"); own != "statefulset.apps/"+fullName {
		r.t.Errorf("the release has a store of its own:\n%s", own)
	}
	w.measure("primary isolated", func() {
		old := r.primary()
		defer r.isolate(old)()
		r.waitForNewPrimary(old)
	})
	// The killed member also has to find the store again, while the first of its addresses is dead. It can be back before
	// the store has a new leader, and win the election.
	w.measure("a server of the store and the primary's container killed", func() {
		const query = "SELECT pg_postmaster_start_time()"
		old := r.primary()
		started := r.must(r.psql(old, query))
		servers[0].Crash()
		r.signal(old, syscall.SIGKILL)
		r.waitFor("another postmaster as the primary", func() error {
			if got, err := r.psql(r.primary(), query); err != nil || got == started {
				return fmt.Errorf("got %q: %w", got, err)
			}
			return nil
		})
	})
	w.verify()
	r.waitForOutput(r.primary().Name, "store", "get", "leader")
	r.t.Log(r.must(r.exec(r.primary(), "pghactl", "list")))
}

func TestKubeStore_ZooKeeperFailsOver(t *testing.T) {
	nightly(t)
	const password = "znode-password"
	r := newParallelRelease(t, "zookeeper")
	_, addresses, ports := r.exposeServers("zk", "client")
	servers := startZooKeeper(t, ports)
	r.kubectl("create", "secret", "generic", "zookeeper", "--from-literal=auth={digest: 'pgha:"+password+"'}")
	r.checkExternalStore(valuesFromGuide(t, storeGuide, "type: zookeeper",
		"zk-0.zk:2181", addresses[0], "zk-1.zk:2181", addresses[1], "zk-2.zk:2181", addresses[2]), servers)

	out, err := r.exec(r.primary(), "env", "-u", "PATRONI_ZOOKEEPER_AUTH_DATA", "pghactl", "store", "get", "leader")
	if !strings.Contains(fmt.Sprint(err), "auth_data") {
		t.Errorf("want a refusal without the password, got %v: %s", err, out)
	}
	const query = `CREATE TABLE environment (line text); COPY environment FROM PROGRAM 'env';
		SELECT line FROM environment WHERE line ~ '` + password + `'`
	if leaked := r.must(r.psql(r.primary(), query)); leaked != "" {
		t.Errorf("PostgreSQL's environment has %s", leaked)
	}
}

func TestKubeStore_EtcdFromSRVRecordsFailsOver(t *testing.T) {
	nightly(t)
	r := newParallelRelease(t, "srv")
	domain, addresses, ports := r.exposeServers("etcd", "etcd-client-ssl")
	ca := &authority{t: t}
	ca.key, ca.cert = ca.sign(&x509.Certificate{IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign})
	r.storeCertificate("etcd-server", ca, 2, []string{"*." + domain})
	r.storeCertificate("etcd-client", ca, 3, nil)
	servers := r.startEtcd("etcd-server", addresses, ports)
	r.checkExternalStore(valuesFromGuide(t, storeGuide, "srv:", "example.com", domain), servers)
}

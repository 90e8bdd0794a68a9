package cluster

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/document"
	"github.com/pgha/pgha/internal/dcs/kubernetes"
	"github.com/pgha/pgha/internal/dcs/zookeeper"
)

// This file runs ZooKeeper or the Kubernetes API server in place of etcd. Their servers are EtcdMembers too, so that the
// same faults apply to them.

// StoreVariable names the environment variable that replaces etcd in all clusters:
// "zookeeper" or "kubernetes".
const StoreVariable = "PGHA_TEST_STORE"

// ParseStore returns the kind of store with the given name.
func ParseStore(name string) (EtcdKind, error) {
	switch name {
	case "", "etcd":
		return EtcdEmbedded, nil
	case "zookeeper":
		return ZooKeeper, nil
	case "kubernetes":
		return KubernetesAPI, nil
	}
	return 0, fmt.Errorf("unknown consensus store %q: expected etcd, zookeeper or kubernetes", name)
}

// IsEtcd reports whether the store is etcd.
func (k EtcdKind) IsEtcd() bool { return k != ZooKeeper && k != KubernetesAPI }

// Tokens of the API server's users. MemberToken has no permissions until a test grants them to the user "member".
const (
	AdminToken  = "admin-token"
	MemberToken = "member-token"
)

// storeStartTimeout allows for a JVM or an API server on a busy machine.
const storeStartTimeout = 2 * time.Minute

// StoreSection returns the name and content of the configuration section for a store at the given addresses. The
// address of the API server is in Kubeconfig instead.
func (k EtcdKind) StoreSection(addresses []string) (name string, section map[string]any) {
	switch k {
	case ZooKeeper:
		return "zookeeper", map[string]any{"hosts": addresses}
	case KubernetesAPI:
		return "kubernetes", map[string]any{"namespace": "default"}
	default:
		return "etcd3", map[string]any{"hosts": addresses}
	}
}

// Kubeconfig returns the path of the administrator's kubeconfig for the API server.
func (c *Cluster) Kubeconfig() string { return filepath.Join(c.Dir, "kubeconfig") }

// storeEnv returns the environment that a client of the store needs.
func (c *Cluster) storeEnv() []string {
	if c.Options.Etcd != KubernetesAPI {
		return nil
	}
	return []string{"KUBECONFIG=" + c.Kubeconfig()}
}

// WriteKubeconfig writes a kubeconfig for the API server at address (host:port).
func WriteKubeconfig(path, address, token string) error {
	return os.WriteFile(path, fmt.Appendf(nil, `apiVersion: v1
kind: Config
current-context: test
contexts: [{name: test, context: {cluster: test, user: test, namespace: default}}]
clusters: [{name: test, cluster: {server: "https://%s", insecure-skip-tls-verify: true}}]
users: [{name: test, user: {token: %s}}]
`, address, token), 0o644)
}

// APIClient returns a client that sends the given token to the API server.
func (c *Cluster) APIClient(token string) *http.Client {
	return &http.Client{Transport: bearer{token, &http.Transport{
		DialContext: c.Dial, TLSClientConfig: &tls.Config{InsecureSkipVerify: true},
	}}}
}

type bearer struct {
	token string
	*http.Transport
}

func (b bearer) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.Header.Set("Authorization", "Bearer "+b.token)
	return b.Transport.RoundTrip(r)
}

// API sends a request to the API server as its administrator, and returns the body of a successful response.
func (e *Etcd) API(ctx context.Context, method, path, body string) (string, error) {
	r, err := http.NewRequestWithContext(ctx, method, "https://"+e.Members[0].endpoint()+path, strings.NewReader(body))
	if err != nil {
		return "", err
	}
	r.Header.Set("Content-Type", "application/json")
	if method == http.MethodPatch {
		r.Header.Set("Content-Type", "application/merge-patch+json")
	}
	client := e.c.APIClient(AdminToken)
	defer client.CloseIdleConnections()
	response, err := client.Do(r)
	if err != nil {
		return "", err
	}
	defer func() { _ = response.Body.Close() }()
	text, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode >= http.StatusMultipleChoices {
		err = fmt.Errorf("%s %s: %s: %.300s", method, path, response.Status, text)
	}
	return string(text), err
}

// Transport returns a transport for the cluster named scope, through servers at the given addresses.
func (e *Etcd) Transport(addresses []string, scope string) (document.WatchTransport, error) {
	if e.c.Options.Etcd == ZooKeeper {
		return zookeeper.New(zookeeper.Options{Servers: addresses, Dial: e.c.Dial}, "/service/"+scope)
	}
	return kubernetes.New(kubernetes.Options{
		Server: "https://" + addresses[0], HTTP: e.c.APIClient(AdminToken), Namespace: "default", Name: scope,
	}), nil
}

// LeaseWrites returns how many requests to change a Lease the API server has served, including failed ones.
func (e *Etcd) LeaseWrites(ctx context.Context) (total int, err error) {
	metrics, err := e.API(ctx, http.MethodGet, "/metrics", "")
	counters := regexp.MustCompile(`(?m)^apiserver_request_total\{.*resource="leases".*verb="(?:PUT|POST|PATCH|DELETE)".*\} (\d+)$`)
	for _, match := range counters.FindAllStringSubmatch(metrics, -1) {
		n, _ := strconv.Atoi(match[1]) // digits only
		total += n
	}
	return total, err
}

// DeleteDocument deletes the Lease or the znode of the cluster named scope.
func (e *Etcd) DeleteDocument(ctx context.Context, scope string) error {
	if e.c.Options.Etcd == KubernetesAPI {
		_, err := e.API(ctx, http.MethodDelete, "/apis/coordination.k8s.io/v1/namespaces/default/leases/"+scope, "")
		return err
	}
	conn, _, err := zk.Connect(e.Endpoints(), 10*time.Second, zk.WithLogInfo(false),
		zk.WithDialer(func(network, address string, _ time.Duration) (net.Conn, error) {
			return e.c.Dial(ctx, network, address)
		}))
	if err != nil {
		return err
	}
	defer conn.Close()
	for node := "/service/" + scope + "/pgha"; ctx.Err() == nil; {
		if _, err := conn.Sync(node); err != nil {
			return err
		}
		children, _, err := conn.Children(node)
		if err != nil {
			return err
		}
		_, err = conn.Multi(&zk.DeleteRequest{Path: node + "/" + children[0], Version: -1}, &zk.DeleteRequest{Path: node, Version: -1})
		if !errors.Is(err, zk.ErrNoNode) { // otherwise a write has replaced the child
			return err
		}
	}
	return ctx.Err()
}

// Store returns the harness's own client if the store is not etcd, and nil otherwise.
func (e *Etcd) Store() dcs.Store { return e.store }

// prepareOther creates what ZooKeeper or the API server needs before its first start.
func (e *Etcd) prepareOther() error {
	transport, err := e.Transport(e.Endpoints(), e.c.Options.Scope)
	if err != nil {
		return err
	}
	e.store = document.Open(document.Options{Transport: transport})
	for i, m := range e.Members {
		if err := os.MkdirAll(m.dir, 0o700); err != nil {
			return err
		}
		if e.c.Options.Etcd == ZooKeeper {
			err = m.prepareZooKeeper(i + 1)
		} else {
			err = m.prepareAPIServer()
		}
		if err != nil {
			return fmt.Errorf("store server %s: %w", m.Name, err)
		}
	}
	return nil
}

func (e *EtcdMember) prepareZooKeeper(id int) error {
	config := fmt.Sprintf("tickTime=200\ninitLimit=50\nsyncLimit=10\nmaxSessionTimeout=60000\nmaxClientCnxns=0\n"+
		"admin.enableServer=false\n4lw.commands.whitelist=srvr\ndataDir=%s\nclientPortAddress=%s\nclientPort=%d\n",
		e.dir, e.Address, e.Client)
	var servers strings.Builder
	for i, m := range e.etcd.Members {
		fmt.Fprintf(&servers, "server.%d=%s:%d\n", i+1, m.peer(), m.third)
	}
	config += servers.String()
	e.config = filepath.Join(e.dir, "zoo.cfg")
	return errors.Join(os.WriteFile(e.config, []byte(config+e.etcd.c.Options.ZooKeeperConfig), 0o600),
		os.WriteFile(filepath.Join(e.dir, "myid"), []byte(strconv.Itoa(id)), 0o600))
}

// prepareAPIServer also starts the API server's own etcd, which no fault affects.
func (e *EtcdMember) prepareAPIServer() error {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}
	der, err := x509.MarshalECPrivateKey(key)
	if err != nil {
		return err
	}
	if err := errors.Join(
		os.WriteFile(filepath.Join(e.dir, "accounts.key"), pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: der}), 0o600),
		os.WriteFile(filepath.Join(e.dir, "tokens.csv"), []byte(AdminToken+",admin,1,system:masters\n"+MemberToken+",member,2\n"), 0o600),
		WriteKubeconfig(e.etcd.c.Kubeconfig(), e.endpoint(), AdminToken),
	); err != nil {
		return err
	}
	s := spec{name: "etcd of the API server", path: e.etcd.c.Options.Etcdd, log: e.dir + "-etcd.log", dir: e.etcd.c.Dir, args: []string{
		"--data-dir", filepath.Join(e.dir, "etcd"), "--log-level", "warn", "--listen-peer-urls", "http://" + e.peer(),
		"--listen-client-urls", e.backingEtcd(), "--advertise-client-urls", e.backingEtcd(),
	}}
	if e.host != nil {
		s.ns = e.host.ns
	}
	_, err = start(s) // ends with the other processes of the run directory
	return err
}

func (e *EtcdMember) backingEtcd() string { return fmt.Sprintf("http://%s:%d", e.Address, e.third) }

// otherCommand returns the program and arguments of a ZooKeeper server or the API server.
func (e *EtcdMember) otherCommand() (path string, args []string) {
	if e.etcd.c.Options.Etcd == ZooKeeper {
		return firstProgram("java", "/usr/bin/java"), []string{
			"-Xmx128m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData", "-Xshare:auto",
			"-cp", "/usr/share/java/zookeeper.jar:/usr/share/java/slf4j-simple.jar:/usr/share/java/netty-codec.jar", // netty for TLS
			"org.apache.zookeeper.server.quorum.QuorumPeerMain", e.config,
		}
	}
	key := filepath.Join(e.dir, "accounts.key")
	return firstProgram("kube-apiserver", "/usr/local/bin/kube-apiserver"), []string{
		"--etcd-servers=" + e.backingEtcd(), "--bind-address=" + e.Address, "--secure-port=" + strconv.Itoa(e.Client),
		"--advertise-address=192.0.2.1", "--endpoint-reconciler-type=none", "--service-cluster-ip-range=10.96.0.0/24",
		"--cert-dir=" + e.dir, "--token-auth-file=" + filepath.Join(e.dir, "tokens.csv"), "--authorization-mode=RBAC",
		"--service-account-issuer=https://kubernetes.default.svc", "--service-account-key-file=" + key,
		"--service-account-signing-key-file=" + key,
		// The server's own Lease would count in LeaseWrites, and the estimates fail with an etcd as old as Debian's.
		"--feature-gates=APIServerIdentity=false,SizeBasedListCostEstimate=false",
	}
}

// otherStatus reports whether a ZooKeeper server or the API server is ready, and whether it leads.
func (e *EtcdMember) otherStatus(ctx context.Context) (leads bool, err error) {
	if e.etcd.c.Options.Etcd == KubernetesAPI {
		if _, err = e.etcd.API(ctx, http.MethodGet, "/readyz", ""); err == nil {
			_, err = e.etcd.API(ctx, http.MethodGet, "/api/v1/namespaces/default", "")
		}
		return true, err
	}
	conn, err := e.etcd.c.Dial(ctx, "tcp", e.endpoint())
	if err != nil {
		return false, err
	}
	defer func() { _ = conn.Close() }()
	deadline, _ := ctx.Deadline()
	if err := conn.SetDeadline(deadline); err != nil {
		return false, err
	}
	if _, err := io.WriteString(conn, "srvr"); err != nil {
		return false, err
	}
	text, _ := io.ReadAll(conn) // an incomplete response fails the check below
	_, mode, ok := strings.Cut(string(text), "Mode: ")
	if !ok {
		return false, fmt.Errorf("not serving: %q", text)
	}
	return !strings.HasPrefix(mode, "follower"), nil
}

// status reports whether the server is ready, and whether it leads the store.
func (e *EtcdMember) status(ctx context.Context) (leads bool, err error) {
	if !e.etcd.c.Options.Etcd.IsEtcd() {
		return e.otherStatus(ctx)
	}
	status, err := e.etcd.client.Status(ctx, e.endpoint())
	if err != nil {
		return false, err
	}
	if status.Leader == 0 {
		return false, errors.New("it has no leader")
	}
	return status.Header.MemberId == status.Leader, nil
}

// Put writes a key of the cluster.
func (c *Cluster) Put(ctx context.Context, name, value string) (err error) {
	if c.Etcd.store == nil {
		_, err = c.Etcd.client.Put(ctx, c.Key(name), value)
	} else {
		_, err = c.Etcd.store.Apply(ctx, dcs.Txn{Then: []dcs.Op{{Key: name, Value: []byte(value)}}})
	}
	return err
}

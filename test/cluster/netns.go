package cluster

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync"

	"golang.org/x/sys/unix"
)

// namespace is an anonymous network namespace. It exists only while this process holds it open or a process runs in it,
// so a crashed test leaves none behind.
type namespace struct {
	file *os.File
}

// newNamespace creates an empty namespace with its loopback interface up.
func newNamespace() (*namespace, error) {
	type result struct {
		file *os.File
		err  error
	}
	done := make(chan result)
	go func() {
		// The thread stays locked, so that Go discards it after it has changed its namespace.
		runtime.LockOSThread()
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			done <- result{err: fmt.Errorf("new network namespace: %w", err)}
			return
		}
		file, err := os.Open("/proc/thread-self/ns/net")
		done <- result{file, err}
	}()
	r := <-done
	if r.err != nil {
		return nil, r.err
	}
	ns := &namespace{file: r.file}
	return ns, ns.run("ip", "link", "set", "lo", "up")
}

func (n *namespace) close() {
	if n != nil {
		_ = n.file.Close() // read-only handle
	}
}

// path returns the namespace's path for `ip link set … netns`.
func (n *namespace) path() string { return fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), n.file.Fd()) }

// do calls f on a thread inside the namespace. Processes and sockets that f creates in the calling goroutine belong to
// the namespace. A nil namespace is the host's.
func (n *namespace) do(f func() error) error {
	if n == nil {
		return f()
	}
	runtime.LockOSThread()
	home, err := os.Open("/proc/thread-self/ns/net")
	if err != nil {
		runtime.UnlockOSThread()
		return fmt.Errorf("open current network namespace: %w", err)
	}
	defer func() { _ = home.Close() }()
	if err := unix.Setns(int(n.file.Fd()), unix.CLONE_NEWNET); err != nil {
		runtime.UnlockOSThread()
		return fmt.Errorf("enter network namespace: %w", err)
	}
	err = f()
	if back := unix.Setns(int(home.Fd()), unix.CLONE_NEWNET); back != nil {
		// Leave the thread locked, so that it exits with its goroutine and is not reused.
		return errors.Join(err, fmt.Errorf("leave network namespace: %w", back))
	}
	runtime.UnlockOSThread()
	return err
}

// run runs a program in the namespace and waits for it.
func (n *namespace) run(name string, args ...string) error {
	_, err := n.output(name, args...)
	return err
}

func (n *namespace) output(name string, args ...string) (string, error) {
	cmd := exec.Command(name, args...)
	var out strings.Builder
	cmd.Stdout, cmd.Stderr = &out, &out
	if err := n.do(cmd.Start); err != nil {
		return "", fmt.Errorf("%s %s: %w", name, strings.Join(args, " "), err)
	}
	if err := cmd.Wait(); err != nil {
		return out.String(), fmt.Errorf("%s %s: %w: %s", name, strings.Join(args, " "), err, strings.TrimSpace(out.String()))
	}
	return out.String(), nil
}

// dial connects from inside the namespace. The address must be an IP address, because a name would be resolved on
// another thread, outside the namespace.
func (n *namespace) dial(ctx context.Context, network, address string) (net.Conn, error) {
	var conn net.Conn
	err := n.do(func() (err error) {
		conn, err = (&net.Dialer{}).DialContext(ctx, network, address)
		return err
	})
	return conn, err
}

// fabric is the network switch: a bridge in its own namespace, with one port for each attached namespace.
type fabric struct {
	bridge *namespace
	mu     sync.Mutex
	hosts  map[string]*host
}

// host is one namespace on the fabric.
type host struct {
	name, address, port string
	ns                  *namespace
	off                 bool // from PowerCut until bootNetwork
}

func newFabric() (*fabric, error) {
	ns, err := newNamespace()
	if err != nil {
		return nil, err
	}
	f := &fabric{bridge: ns, hosts: map[string]*host{}}
	err = errors.Join(
		ns.run("ip", "link", "add", "br0", "type", "bridge", "forward_delay", "0", "stp_state", "0"),
		ns.run("ip", "link", "set", "br0", "up"))
	if err != nil {
		f.close()
		return nil, err
	}
	return f, nil
}

func (f *fabric) close() {
	if f == nil {
		return
	}
	for _, h := range f.hosts {
		h.ns.close()
	}
	f.bridge.close()
}

// attach creates a namespace with the interface eth0 at 10.77.0.octet/24.
func (f *fabric) attach(name string, octet int) (*host, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	ns, err := newNamespace()
	if err != nil {
		return nil, err
	}
	h := &host{name: name, address: fmt.Sprintf("10.77.0.%d", octet), port: fmt.Sprintf("p%d", octet), ns: ns}
	f.hosts[name] = h
	steps := []struct {
		ns   *namespace
		args []string
	}{
		// The pair is created inside the bridge's namespace, so that it never appears on the host.
		{f.bridge, []string{"link", "add", h.port, "type", "veth", "peer", "name", "eth0", "netns", ns.path()}},
		{f.bridge, []string{"link", "set", h.port, "master", "br0"}},
		{f.bridge, []string{"link", "set", h.port, "up"}},
		{ns, []string{"address", "add", h.address + "/24", "dev", "eth0"}},
		{ns, []string{"link", "set", "eth0", "up"}},
	}
	for _, step := range steps {
		if err := step.ns.run("ip", step.args...); err != nil {
			return nil, fmt.Errorf("attach %s: %w", name, err)
		}
	}
	return h, nil
}

// Bridge port states as the kernel numbers them.
const (
	portDisabled   = 0
	portForwarding = 3
)

// setPort makes the bridge drop or forward all packets of a host. The host's link stays up, as with a failed switch, so
// its programs get no error. It starts no program, because that would lengthen a timed fault on a busy machine.
func (f *fabric) setPort(h *host, state uint8) error {
	return f.bridge.do(func() error {
		port, err := net.InterfaceByName(h.port)
		if err != nil {
			return err
		}
		return setLink(struct {
			unix.IfInfomsg
			unix.RtAttr
			State [4]uint8 // padded
		}{
			unix.IfInfomsg{Family: unix.AF_BRIDGE, Index: int32(port.Index)},
			unix.RtAttr{Len: unix.SizeofRtAttr + 1, Type: unix.IFLA_PROTINFO},
			[4]uint8{state},
		})
	})
}

// setLink sends an RTM_SETLINK request in the namespace of the calling thread.
func setLink(body any) error {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_ROUTE)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	header := unix.NlMsghdr{
		Len:  uint32(unix.SizeofNlMsghdr + binary.Size(body)),
		Type: unix.RTM_SETLINK, Flags: unix.NLM_F_REQUEST | unix.NLM_F_ACK,
	}
	var request []byte
	for _, part := range []any{header, body} {
		if request, err = binary.Append(request, binary.NativeEndian, part); err != nil {
			return err
		}
	}
	if _, err := unix.Write(fd, request); err != nil {
		return err
	}
	response := make([]byte, 1024)
	if _, err := unix.Read(fd, response); err != nil {
		return err
	}
	if code := int32(binary.NativeEndian.Uint32(response[unix.SizeofNlMsghdr:])); code != 0 {
		return unix.Errno(-code)
	}
	return nil
}

// drop makes a host's kernel drop packets from and to an address.
func (h *host) drop(address string) error {
	return errors.Join(
		h.ns.run("iptables", "-w", "-A", "INPUT", "-s", address, "-j", "DROP"),
		h.ns.run("iptables", "-w", "-A", "OUTPUT", "-d", address, "-j", "DROP"))
}

func (h *host) undropAll() error { return h.ns.run("iptables", "-w", "-F") }

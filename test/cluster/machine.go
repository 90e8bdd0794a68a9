package cluster

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Rack is a network of empty machines. Unlike a Cluster it configures nothing, so programs can be installed on it as on
// real hosts, with their default paths and ports. It needs root, and cgroup v2 alone or beside v1.
type Rack struct {
	// Dir holds the logs. Close leaves it to the caller.
	Dir      string
	Machines []*Machine

	fabric  *fabric
	client  *host
	tunnels []*os.File
}

// Machine is a host with its own network, control group, /etc and /run, and with an ext4 disk at /var/lib.
type Machine struct {
	Name, Address string

	rack  *Rack
	host  *host
	group *machineGroup
	// holder keeps the namespaces until release is closed.
	holder       *exec.Cmd
	release      io.Closer
	disconnected atomic.Bool
	services     sync.Map // of *service, by name
}

// holderScript mounts the file systems of a machine. When its input ends, even because this process was killed, it
// removes the machine's processes and its control groups, which are the arguments.
const holderScript = `
cleanup() {
  set +e
  echo 1 >"$1/cgroup.kill"
  for group; do
    for attempt in $(seq 100); do [ ! -d "$group" ] || rmdir "$group" 2>/dev/null || sleep 0.1; done
  done
}
trap 'cleanup "$@"' EXIT
truncate -s 2G "$NAME.img"
mkfs.ext4 -q -E lazy_journal_init=1 "$NAME.img"
mount -o loop,noatime,noinit_itable "$NAME.img" /var/lib
rm "$NAME.img"
mkdir /var/lib/etc /var/lib/bin
cp --parents /etc/ld.so.cache /etc/ssl/certs/ca-certificates.crt /var/lib
mount --bind /var/lib/etc /etc
for user in root:x:0 "postgres:x:$POSTGRES" pgha-pooler:x:64321; do
  echo "$user:${user##*:}::/var/lib/pgha:/bin/sh" >>/etc/passwd
  echo "$user:" >>/etc/group
done
echo 127.0.0.1 localhost >/etc/hosts
echo nameserver 127.0.0.1 >/etc/resolv.conf
echo ready
read -r line || fsfreeze --unfreeze /var/lib 2>/dev/null || true
`

// bootScript replaces the state that does not survive a boot.
const bootScript = `
mount -t tmpfs -o mode=755 run /run
mount -t tmpfs shm /dev/shm
install -d -o postgres /run/postgresql
cat /proc/sys/kernel/random/uuid >/run/boot_id
mount --bind /run/boot_id /proc/sys/kernel/random/boot_id
`

// MachineBin is the directory for programs on a machine's own disk.
const MachineBin = "/var/lib/bin"

// NewRack creates machines that are powered on and run nothing. They have a low CPU priority until Foreground.
func NewRack(ctx context.Context, names ...string) (_ *Rack, err error) {
	r := &Rack{}
	defer func() {
		if err != nil {
			err = errors.Join(err, r.Close(), os.RemoveAll(r.Dir))
		}
	}()
	if r.Dir, err = os.MkdirTemp("", "pgha-rack-"); err != nil {
		return nil, err
	}
	if r.fabric, err = newFabric(); err != nil {
		return nil, err
	}
	if r.client, err = r.fabric.attach("client", 1); err != nil {
		return nil, err
	}
	for i, name := range names {
		m := &Machine{Name: name, rack: r}
		if m.host, err = r.fabric.attach(name, 11+i); err != nil {
			return nil, err
		}
		m.Address = m.host.address
		r.Machines = append(r.Machines, m)
		if err := m.create(ctx); err != nil {
			return nil, fmt.Errorf("could not create machine %s: %w", name, err)
		}
	}
	return r, nil
}

func (m *Machine) create(ctx context.Context) error {
	postgres, err := lookupUser("postgres")
	if err != nil {
		return err
	}
	m.group = newMachineGroup(filepath.Base(m.rack.Dir) + "-" + m.Name)
	cmd := exec.Command("unshare", "--mount", "--ipc", "sh", "-ec", holderScript, "holder")
	cmd.Args = append(cmd.Args, m.group.dirs()...)
	cmd.Env = append(os.Environ(), "NAME="+m.Name, fmt.Sprint("POSTGRES=", postgres.uid))
	cmd.Dir, cmd.Stderr = m.rack.Dir, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if m.release, err = cmd.StdinPipe(); err != nil {
		return err
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := m.host.ns.do(cmd.Start); err != nil {
		return err
	}
	m.holder = cmd
	if _, err := bufio.NewReader(out).ReadString('\n'); err != nil {
		return fmt.Errorf("could not mount its file systems: %w", err)
	}
	if err := m.group.create(); err != nil {
		return err
	}
	return m.PowerOn(ctx)
}

// Close removes the machines and the network.
func (r *Rack) Close() error {
	var errs []error
	for _, m := range r.Machines {
		if m.holder != nil {
			m.cancelRestarts()
			errs = append(errs, m.release.Close())
		}
	}
	for _, m := range r.Machines {
		if m.holder != nil {
			errs = append(errs, m.holder.Wait())
		}
	}
	for _, tunnel := range r.tunnels {
		errs = append(errs, tunnel.Close())
	}
	r.fabric.close()
	return errors.Join(errs...)
}

// Dial connects from the clients' host, which no fault affects.
func (r *Rack) Dial(ctx context.Context, dialer *net.Dialer, address string) (conn net.Conn, err error) {
	err = r.client.ns.do(func() error {
		conn, err = dialer.DialContext(ctx, "tcp", address)
		return err
	})
	return conn, err
}

// Dial connects from the machine.
func (m *Machine) Dial(ctx context.Context, address string) (net.Conn, error) {
	return m.host.ns.dial(ctx, "tcp", address)
}

// Path returns the path at which this process finds a file of the machine.
func (m *Machine) Path(path string) string {
	return fmt.Sprintf("/proc/%d/root%s", m.holder.Process.Pid, path)
}

// command returns a command that runs as root on the machine.
func (m *Machine) command(ctx context.Context, args ...string) *exec.Cmd {
	const join = `for group in $CGROUPS; do [ ! -d "$group" ] || echo $$ >"$group/cgroup.procs"; done; exec "$@"`
	cmd := exec.CommandContext(ctx, "sh", "-ec", join, "join",
		"nsenter", "--mount", "--ipc", "--net", "--target", strconv.Itoa(m.holder.Process.Pid))
	cmd.Args = append(cmd.Args, args...)
	cmd.Env = []string{
		"PATH=" + MachineBin + ":/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/var/lib/pgha", "LC_ALL=C.UTF-8", "TZ=UTC",
		"CGROUPS=" + strings.Join(m.group.dirs(), " "),
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	return cmd
}

// Run runs a program as root on the machine, and returns its standard output.
func (m *Machine) Run(ctx context.Context, args ...string) ([]byte, error) {
	var messages strings.Builder
	cmd := m.command(ctx, args...)
	cmd.Stderr = &messages
	out, err := cmd.Output()
	if err != nil {
		return out, fmt.Errorf("could not run %s on %s: %w: %s%s", args[0], m.Name, err, &messages, out)
	}
	return out, nil
}

// Postmaster returns the postmaster of a data directory, and whether it runs and accepts connections.
func (m *Machine) Postmaster(dataDir string) (_ Process, ready bool) {
	const statusLine = 7
	text, _ := os.ReadFile(m.Path(dataDir + "/postmaster.pid")) // a stopped server has none
	lines := strings.Split(string(text), "\n")
	pid, err := strconv.Atoi(lines[0])
	if err != nil || len(lines) <= statusLine {
		return Process{}, false
	}
	p, err := readProcess(pid)
	return p, err == nil && !p.dead() && p.CWD == dataDir && strings.HasPrefix(lines[statusLine], "ready")
}

// KillPostmaster sends SIGKILL to the postmaster of a data directory, and waits for it to exit.
func (m *Machine) KillPostmaster(ctx context.Context, dataDir string) error {
	p, ready := m.Postmaster(dataDir)
	if !ready {
		return fmt.Errorf("could not kill the postmaster of %s: it is not running", m.Name)
	}
	return killAll(ctx, []Process{p})
}

// Crash kills all processes, and waits for them to exit. The kernel still refuses connections, and no unit restarts.
func (m *Machine) Crash(ctx context.Context) error {
	m.cancelRestarts()
	return m.group.change(ctx, "cgroup.kill", "1", "populated 0")
}

// PowerOff is like Crash, but no packet leaves the machine. Writes that were not flushed still reach its disk.
func (m *Machine) PowerOff(ctx context.Context) error {
	return errors.Join(m.setLink(portDisabled), m.Crash(ctx), m.verifySilent(ctx))
}

// PowerOn connects the machine, with a new boot ID and an empty /run. It starts no unit.
func (m *Machine) PowerOn(ctx context.Context) error {
	_, err := m.Run(ctx, "sh", "-ec", bootScript)
	return errors.Join(err, m.Connect(ctx))
}

// Disconnect drops all packets of the machine, and verifies that.
func (m *Machine) Disconnect(ctx context.Context) error {
	return errors.Join(m.setLink(portDisabled), m.verifySilent(ctx))
}

// Connect ends Disconnect.
func (m *Machine) Connect(context.Context) error { return m.setLink(portForwarding) }

// Pause stops all processes and drops all packets, and verifies both. The clocks and the kernel's timers keep running.
func (m *Machine) Pause(ctx context.Context) error {
	return errors.Join(
		m.setLink(portDisabled), m.group.change(ctx, "cgroup.freeze", "1", "frozen 1"), m.verifySilent(ctx))
}

// Resume ends Pause.
func (m *Machine) Resume(ctx context.Context) error {
	return errors.Join(m.Connect(ctx), m.group.change(ctx, "cgroup.freeze", "0", "frozen 0"))
}

func (m *Machine) setLink(state uint8) error {
	m.disconnected.Store(state == portDisabled)
	return m.rack.fabric.setPort(m.host, state)
}

func (m *Machine) verifySilent(ctx context.Context) error {
	return m.host.ns.checkUnreachable(ctx, m.rack.client.address+":1")
}

// Requests of ioctl(2) that package unix lacks.
const (
	ioctlFreeze = 0xc0045877 // FIFREEZE
	ioctlThaw   = 0xc0045878 // FITHAW
)

// StallDisk blocks all writes to the machine's disk, and verifies that.
func (m *Machine) StallDisk(context.Context) error {
	if err := m.controlDisk(ioctlFreeze); err != nil {
		return err
	}
	// Another process must make the attempt: this one could not exit with a blocked thread.
	probe := exec.Command("touch", m.Path("/var/lib/probe"))
	done := make(chan error, 1)
	go func() { done <- probe.Run() }()
	select {
	case err := <-done:
		return errors.Join(fmt.Errorf("a write to the stalled disk of %s has returned", m.Name), err)
	case <-time.After(time.Second):
		return nil
	}
}

// ResumeDisk ends StallDisk.
func (m *Machine) ResumeDisk(context.Context) error { return m.controlDisk(ioctlThaw) }

func (m *Machine) controlDisk(request uint) error {
	disk, err := os.Open(m.Path("/var/lib"))
	if err != nil {
		return err
	}
	return errors.Join(unix.IoctlSetInt(int(disk.Fd()), request, 0), disk.Close())
}

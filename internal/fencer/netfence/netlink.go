package netfence

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"runtime"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// replyTimeout bounds the wait for a reply, which the kernel normally queues before sendmsg returns.
const replyTimeout = time.Second

// Conn is a netlink connection to the packet filter of the network namespace in which it was opened.
type Conn struct {
	mu  sync.Mutex
	fd  int
	seq uint32
	buf []byte
	in  [16 << 10]byte
}

// Dial opens the socket. Missing privileges are reported on first use.
func Dial() (*Conn, error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_NETFILTER)
	if err != nil {
		return nil, fmt.Errorf("could not open a netlink socket: %w", err)
	}
	limit := unix.NsecToTimeval(int64(replyTimeout))
	err = errors.Join(
		unix.Bind(fd, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}),
		unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &limit))
	if err != nil {
		_ = unix.Close(fd)
		return nil, fmt.Errorf("could not open a netlink socket: %w", err)
	}
	return &Conn{fd: fd}, nil
}

// Close closes the socket and leaves the rules in place.
func (c *Conn) Close() error { return os.NewSyscallError("close", unix.Close(c.fd)) }

// batch builds one atomic transaction.
type batch struct {
	b   []byte
	seq uint32
	// last is the offset of the current message.
	last int
}

func (t *batch) message(kind, flags uint16, family byte, resource uint16) {
	t.end()
	t.last = len(t.b)
	t.seq++
	t.b = binary.NativeEndian.AppendUint32(t.b, 0) // length, set by end
	t.b = binary.NativeEndian.AppendUint16(t.b, kind)
	t.b = binary.NativeEndian.AppendUint16(t.b, flags|unix.NLM_F_REQUEST)
	t.b = binary.NativeEndian.AppendUint32(t.b, t.seq)
	t.b = binary.NativeEndian.AppendUint32(t.b, 0)
	t.b = append(t.b, family, unix.NFNETLINK_V0)
	t.b = binary.BigEndian.AppendUint16(t.b, resource)
}

// end sets the length of the current message.
func (t *batch) end() {
	if len(t.b) > t.last {
		binary.NativeEndian.PutUint32(t.b[t.last:], uint32(len(t.b)-t.last))
	}
}

// table starts an nftables message for the inet family.
func (t *batch) table(kind, flags uint16) {
	t.message(unix.NFNL_SUBSYS_NFTABLES<<8|kind, flags, unix.NFPROTO_INET, 0)
}

func (t *batch) bytes(kind uint16, value []byte) {
	t.b = binary.NativeEndian.AppendUint16(t.b, uint16(unix.NLA_HDRLEN+len(value)))
	t.b = binary.NativeEndian.AppendUint16(t.b, kind)
	t.b = append(t.b, value...)
	for len(t.b)%unix.NLA_ALIGNTO != 0 {
		t.b = append(t.b, 0)
	}
}

func (t *batch) text(kind uint16, value string) { t.bytes(kind, append([]byte(value), 0)) }

func (t *batch) u32(kind uint16, value uint32) {
	t.bytes(kind, binary.BigEndian.AppendUint32(nil, value))
}

func (t *batch) u64(kind uint16, value uint64) {
	t.bytes(kind, binary.BigEndian.AppendUint64(nil, value))
}

// nest writes a nested attribute.
func (t *batch) nest(kind uint16, inner func()) {
	at := len(t.b)
	t.bytes(kind|unix.NLA_F_NESTED, nil)
	inner()
	binary.NativeEndian.PutUint16(t.b[at:], uint16(len(t.b)-at))
}

// commit sends the messages that fill writes as one transaction and waits for the result. It locks the OS thread
// because capabilities are per thread.
func (c *Conn) commit(fill func(*batch)) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	t := &batch{b: c.buf[:0], seq: c.seq}
	t.message(unix.NFNL_MSG_BATCH_BEGIN, 0, unix.AF_UNSPEC, unix.NFNL_SUBSYS_NFTABLES)
	fill(t)
	t.end()
	flags := t.b[t.last+6:]
	binary.NativeEndian.PutUint16(flags, binary.NativeEndian.Uint16(flags)|unix.NLM_F_ACK)
	first, acked := c.seq+1, t.seq
	t.message(unix.NFNL_MSG_BATCH_END, 0, unix.AF_UNSPEC, unix.NFNL_SUBSYS_NFTABLES)
	t.end()
	c.buf, c.seq = t.b, t.seq
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	err := c.exchange(first, acked)
	if errors.Is(err, unix.EPERM) && raiseNetAdmin() {
		err = c.exchange(first, acked)
	}
	return err
}

// exchange sends the buffer and reads the replies: one for each failed message, or one for the message that requested
// an acknowledgment.
func (c *Conn) exchange(first, acked uint32) error {
	if err := unix.Sendto(c.fd, c.buf, 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}); err != nil {
		return os.NewSyscallError("sendmsg", err)
	}
	for flags := 0; ; flags = unix.MSG_DONTWAIT {
		n, _, err := unix.Recvfrom(c.fd, c.in[:], flags)
		if err == unix.EINTR {
			continue
		}
		if err != nil {
			return os.NewSyscallError("recvmsg", err)
		}
		if seq, errno, ok := parseAck(c.in[:n]); ok && seq >= first && seq <= acked {
			if errno != 0 {
				c.drain()
				return errno
			}
			if seq == acked {
				return nil
			}
		}
	}
}

// drain discards the remaining replies of a failed transaction.
func (c *Conn) drain() {
	for {
		if _, _, err := unix.Recvfrom(c.fd, c.in[:], unix.MSG_DONTWAIT); err != nil {
			return
		}
	}
}

// parseAck parses an NLMSG_ERROR message, which also serves as the acknowledgment.
func parseAck(b []byte) (seq uint32, errno unix.Errno, ok bool) {
	if len(b) < unix.SizeofNlMsghdr+4 || binary.NativeEndian.Uint16(b[4:]) != unix.NLMSG_ERROR {
		return 0, 0, false
	}
	code := int32(binary.NativeEndian.Uint32(b[unix.SizeofNlMsghdr:]))
	return binary.NativeEndian.Uint32(b[8:]), unix.Errno(-code), true
}

// raiseNetAdmin makes CAP_NET_ADMIN effective if it is only permitted. A container image can grant it to a non-root
// process in this way, as a file capability.
func raiseNetAdmin() bool {
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var data [2]unix.CapUserData
	if unix.Capget(&header, &data[0]) != nil {
		return false
	}
	const bit = uint32(1) << unix.CAP_NET_ADMIN
	if data[0].Permitted&bit == 0 || data[0].Effective&bit != 0 {
		return false
	}
	data[0].Effective |= bit
	return unix.Capset(&header, &data[0]) == nil
}

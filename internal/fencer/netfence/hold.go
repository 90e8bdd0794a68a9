package netfence

import (
	"bufio"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// Hold selects the incoming packets that the fence keeps from the server. It protects commits that wait for a standby
// from cancel requests (docs/concepts/safety.md, "Canceled commits"). The zero value holds nothing.
// Local sockets of the user that installed the fence are never affected.
type Hold struct {
	// Cancels resets unencrypted cancel requests. A dropped one would be sent again, and hit a later statement.
	Cancels bool `json:"cancels,omitempty"`
	// Connections delays new connections, because an encrypted cancel request cannot be recognized.
	Connections bool `json:"connections,omitempty"`
	// Except lists the source addresses to which Connections does not apply.
	Except []netip.Addr `json:"except,omitempty"`
}

// Active reports whether h holds anything.
func (h Hold) Active() bool { return h.Cancels || h.Connections }

// The chains of a hold. They are empty or absent while nothing is held.
const (
	chainHold       = "hold"
	chainHoldRemote = "hold_remote"
	chainHoldLocal  = "hold_local"
)

const (
	// cancelRequestCode follows the length in the CancelRequest message of PostgreSQL's protocol.
	cancelRequestCode = 80877102
	loopbackIndex     = 1
	tcpDataOffset     = 12
	tcpSyn            = 0x02
	tcpAck            = 0x10
	// tcpHeader and tcpHeaderWithTimestamps are the header lengths of a segment that carries data.
	tcpHeader               = 20
	tcpHeaderWithTimestamps = 32
)

// SetHold atomically replaces the hold of an installed fence. The hold ends with the fence, and when that is installed
// again. Call CheckListener before setting an active one.
func (c *Conn) SetHold(e Endpoint, h Hold) error {
	err := c.commit(func(t *batch) { (&rules{batch: t, e: e, table: e.Table()}).hold(h) })
	if err != nil && (h.Active() || !errors.Is(err, unix.ENOENT)) {
		return fmt.Errorf("could not change the held connections in nftables table %s: %w", e.Table(), err)
	}
	return nil
}

// hold writes these chains:
//
//	chain hold {
//	  tcp dport @lifted accept
//	  tcp doff { 5, 8 } <the data begin like a CancelRequest> reject with tcp reset
//	  ip saddr <exception> accept
//	  tcp flags & (syn | ack) == syn drop
//	}
//	chain hold_remote { type filter hook input; iif != lo tcp dport 5432 [ip daddr …] jump hold }
//	chain hold_local { type filter hook output; oif lo meta skuid != <user> tcp dport 5432 [ip daddr …] jump hold }
func (r *rules) hold(h Hold) {
	r.chain(chainHold)
	r.hookedChain(chainHoldRemote, unix.NF_INET_LOCAL_IN)
	r.hookedChain(chainHoldLocal, unix.NF_INET_LOCAL_OUT)
	for _, chain := range []string{chainHoldRemote, chainHoldLocal, chainHold} {
		r.batch.table(unix.NFT_MSG_DELRULE, 0) // without a handle, it deletes all rules of the chain
		r.text(unix.NFTA_RULE_TABLE, r.table)
		r.text(unix.NFTA_RULE_CHAIN, chain)
	}
	if !h.Active() {
		return
	}
	r.rule(chainHold, func() {
		r.load(unix.NFT_PAYLOAD_TRANSPORT_HEADER, targetPort, 2)
		r.lookup(setLifted)
		r.accept()
	})
	if h.Cancels {
		r.rejectCancelRequest(tcpHeader)
		r.rejectCancelRequest(tcpHeaderWithTimestamps)
	}
	if h.Connections {
		r.dropConnections(h.Except)
	}
	addresses := r.e.Addresses
	if len(addresses) == 0 {
		addresses = []netip.Addr{{}}
	}
	loopback := binary.NativeEndian.AppendUint32(nil, loopbackIndex)
	for _, a := range addresses {
		r.rule(chainHoldRemote, func() {
			r.meta(unix.NFT_META_IIF)
			r.compare(unix.NFT_CMP_NEQ, loopback)
			r.jumpToHold(a)
		})
		r.rule(chainHoldLocal, func() { // only the output hook knows the owner of the client's socket
			r.meta(unix.NFT_META_OIF)
			r.compare(unix.NFT_CMP_EQ, loopback)
			r.meta(unix.NFT_META_SKUID)
			r.compare(unix.NFT_CMP_NEQ, binary.NativeEndian.AppendUint32(nil, uint32(os.Geteuid())))
			r.jumpToHold(a)
		})
	}
}

// rejectCancelRequest resets a cancel request that follows a TCP header of the given length.
func (r *rules) rejectCancelRequest(header byte) {
	r.rule(chainHold, func() {
		r.load(unix.NFT_PAYLOAD_TRANSPORT_HEADER, tcpDataOffset, 1)
		r.mask(0xf0)
		r.compare(unix.NFT_CMP_EQ, []byte{header / 4 << 4})
		r.load(unix.NFT_PAYLOAD_TRANSPORT_HEADER, uint32(header), 3)
		r.compare(unix.NFT_CMP_EQ, []byte{0, 0, 0}) // the rest of the length depends on the protocol version
		r.load(unix.NFT_PAYLOAD_TRANSPORT_HEADER, uint32(header)+4, 4)
		r.compare(unix.NFT_CMP_EQ, binary.BigEndian.AppendUint32(nil, cancelRequestCode))
		r.reject()
	})
}

func (r *rules) dropConnections(except []netip.Addr) {
	for _, a := range except {
		r.rule(chainHold, func() {
			r.address(a.Unmap(), ipv4Source, ipv6Source)
			r.accept()
		})
	}
	r.rule(chainHold, func() {
		r.load(unix.NFT_PAYLOAD_TRANSPORT_HEADER, tcpFlags, 1)
		r.mask(tcpSyn | tcpAck)
		r.compare(unix.NFT_CMP_EQ, []byte{tcpSyn})
		r.verdict(verdictDrop, "")
	})
}

// jumpToHold sends the packets for the server to the hold chain. If to is valid, only packets for that address match.
func (r *rules) jumpToHold(to netip.Addr) {
	r.protocol(unix.IPPROTO_TCP)
	r.load(unix.NFT_PAYLOAD_TRANSPORT_HEADER, targetPort, 2)
	r.compare(unix.NFT_CMP_EQ, r.port())
	if to.IsValid() {
		r.address(to, ipv4Target, ipv6Target)
	}
	r.verdict(unix.NFT_JUMP, chainHold)
}

// CheckListener returns an error unless this user, and no other, listens on the endpoint. A rule cannot match the owner
// of the listener, and whoever can reach the fencer must not be able to hold the connections of another service.
func CheckListener(e Endpoint) error {
	own := false
	for _, table := range []string{"tcp", "tcp6"} {
		users, err := listeningUsers("/proc/thread-self/net/"+table, e)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("could not find the listener of port %d: %w", e.Port, err)
		}
		for _, user := range users {
			own = user == strconv.Itoa(os.Geteuid())
			if !own {
				return fmt.Errorf("a process of user %s listens on port %d", user, e.Port)
			}
		}
	}
	if !own {
		return fmt.Errorf("no process listens on port %d", e.Port)
	}
	return nil
}

// listeningUsers returns the user IDs of an endpoint's listeners. The kernel lists listeners before other sockets.
func listeningUsers(path string, e Endpoint) (users []string, err error) {
	const address, state, user, listen = 1, 3, 7, "0A"
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }()
	lines := bufio.NewScanner(f)
	for lines.Scan(); lines.Scan(); { // the first line has the titles
		fields := strings.Fields(lines.Text())
		if len(fields) <= user || fields[state] != listen {
			break
		}
		if host, ok := strings.CutSuffix(fields[address], fmt.Sprintf(":%04X", e.Port)); ok && e.overlaps(host) {
			users = append(users, fields[user])
		}
	}
	return users, lines.Err()
}

// overlaps reports whether a listener on host can receive packets for e. host has the format of /proc/net/tcp: 32-bit
// words in native byte order.
func (e Endpoint) overlaps(host string) bool {
	raw, err := hex.DecodeString(host)
	for word := raw; len(word) >= 4; word = word[4:] {
		binary.NativeEndian.PutUint32(word, binary.BigEndian.Uint32(word))
	}
	a, valid := netip.AddrFromSlice(raw)
	a = a.Unmap()
	return err != nil || !valid || len(e.Addresses) == 0 || a.IsUnspecified() || slices.Contains(e.Addresses, a)
}

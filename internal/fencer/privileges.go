package fencer

import (
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/fencer/internal/sys"
)

// The fencer runs as the PostgreSQL user, so its socket and its files give that user no access that it lacks otherwise.
// The kernel does not let the user's other processes trace it, because they lack its capabilities.

// Capabilities is a subset of the capabilities that the fencer uses: CAP_NET_ADMIN, CAP_SYS_NICE, CAP_IPC_LOCK and
// CAP_SYS_RESOURCE.
type Capabilities uint32

// NetAdmin is the capability that the network fence needs.
const NetAdmin Capabilities = 1 << unix.CAP_NET_ADMIN

// CapabilitiesOf returns the capabilities of a process, or none if it does not exist.
func CapabilitiesOf(pid int) Capabilities { return Capabilities(sys.Capabilities(pid)) }

// Includes reports whether c has every capability of other.
func (c Capabilities) Includes(other Capabilities) bool { return other&^c == 0 }

// SwitchUser permanently changes a process of root to another user, and drops all capabilities but the fencer's.
func SwitchUser(uid, gid int, groups []int) error { return sys.SwitchUser(uid, gid, groups) }

// WithholdCapabilities makes sure that no child of this process inherits the fencer's capabilities, except a fencer.
func WithholdCapabilities() error { return sys.DropCapabilities(true) }

// DropCapabilities permanently drops the fencer's capabilities. An agent calls it once its fencer is running.
func DropCapabilities() error { return sys.DropCapabilities(false) }

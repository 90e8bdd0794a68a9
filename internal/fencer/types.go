package fencer

import (
	"errors"
	"log/slog"
	"os/exec"
	"time"

	"github.com/pgha/pgha/internal/fencer/internal/sys"
	"github.com/pgha/pgha/internal/fencer/netfence"
)

// Sentinel errors. The fencer adds details to them, so compare with errors.Is.
var (
	// ErrArmMismatch means that the request's arm number is not the current one or has ended. The caller is acting for
	// a past leader epoch and must query State before it continues.
	ErrArmMismatch = errors.New("arm number is not the current one")
	// ErrDeadlinePassed means that the requested or the armed deadline has passed. The server has been or will be
	// killed, and the arm cannot be revived.
	ErrDeadlinePassed = errors.New("lease deadline has passed")
	// ErrRunning means that a server is already running on the data directory.
	ErrRunning = errors.New("server is running")
	// ErrNotRunning means that no server is running.
	ErrNotRunning = errors.New("server is not running")
	// ErrOrphans means that processes are using the data directory although no postmaster is known. Kill removes them.
	// A process in uninterruptible sleep remains until it wakes up or the machine reboots.
	ErrOrphans = errors.New("leftover processes are still using the data directory")
	// ErrWritable means that the request was rejected because the server may be writable.
	ErrWritable = errors.New("server may be writable")
	// ErrBusy means that the server is being killed. Wait for EventDown.
	ErrBusy = errors.New("PostgreSQL is being killed")
	// ErrSuperseded means that a newer agent is connected.
	ErrSuperseded = errors.New("superseded by a newer agent")
	// ErrUnsupported means that the fencer predates the operation. The request had no effect and the connection remains
	// usable.
	ErrUnsupported = errors.New("not supported by the running fencer, which is older than the agent")
	// ErrExpired means that the connection was lost. The fencer may still be running; call Connect again.
	ErrClosed = errors.New("connection to the fencer closed")
)

// Token permits the server to be writable until a deadline, under the given lease and leader key.
type Token struct {
	// Arm is the arm number, which counts how often this member has been armed. A new token must have a number greater
	// than State.LastArm.
	Arm uint64 `json:"epoch"`
	// Lease and LeaderRevision are stored for a restarted agent. The fencer does not interpret them.
	Lease          int64 `json:"lease"`
	LeaderRevision int64 `json:"leader_revision"`
	// Until is the deadline T, in absolute CLOCK_BOOTTIME.
	Until time.Duration `json:"until"`
	// ServeFrom is the absolute CLOCK_BOOTTIME from which the member may advertise itself as the leader. Zero means
	// immediately. It is stored for a restarted agent.
	ServeFrom time.Duration `json:"serve_from,omitempty"`
	// Watchdog is the device to hold while the token is valid.
	Watchdog Watchdog `json:"watchdog,omitzero"`
}

// Options specify where a member's fencer is and how to start it if it is not running.
type Options struct {
	// Dir is the member's run directory. It is created with mode 0700 if missing.
	Dir string
	// DataDir is the PostgreSQL data directory. It need not exist yet.
	DataDir string
	// Program is the executable that runs daemon.Main. If it is nil, the running executable is used.
	Program *Program
	// NetFence is the server's listen endpoint, which the network fence blocks shortly after T. The zero value disables
	// the network fence. A running server keeps the endpoint it was started with.
	NetFence netfence.Endpoint
	// LaunchDelay is how long to wait for a fencer to listen before starting one. It gives a backup fencer time to
	// start a replacement with the same capabilities.
	LaunchDelay time.Duration
	// Run, if set, replaces exec.Cmd.Run for starting a fencer.
	Run func(*exec.Cmd) error
	// ExtraArgs are appended to the fencer's command line.
	ExtraArgs []string
	// Log may be nil.
	Log *slog.Logger
}

// ListenEndpoint returns Options.NetFence for a server with the given listen_addresses and port.
func ListenEndpoint(addresses []string, port int) netfence.Endpoint {
	return netfence.NewEndpoint(addresses, port)
}

// Policy determines what happens to a server that is writable without a token or whose deadline passes.
type Policy string

// Policies. The zero value means PolicyKill.
const (
	PolicyKill    Policy = "kill"
	PolicyObserve Policy = "observe"
)

// Hello identifies an agent. The fencer keeps only the connection of the newest agent.
type Hello struct {
	// Name and Incarnation identify the agent in the log.
	Name        string `json:"name,omitempty"`
	Incarnation string `json:"incarnation,omitempty"`
	// Started is the start time of the agent process in clock ticks since boot. Connect sets it if it is zero. An agent
	// that is older than the connected one is rejected.
	Started int64 `json:"started"`
	// NetFence is set by Connect from Options.NetFence.
	NetFence netfence.Endpoint `json:"network_fence"`
	// DataDir is set by Connect. The fencer checks that it manages the same directory.
	DataDir string `json:"data_dir"`
}

// State is a snapshot of the fencer's state.
type State struct {
	// Armed reports whether Token is valid. If it is false, Token is the last known token.
	Armed bool  `json:"armed"`
	Token Token `json:"token"`
	// LastArm is the highest arm number ever used by this member, including earlier boots.
	LastArm uint64 `json:"last_epoch"`
	// Postmaster is the postmaster's PID, or 0.
	Postmaster int `json:"postmaster"`
	// Adopted is true if this fencer process did not start the postmaster. A previous fencer may have.
	Adopted bool `json:"adopted"`
	// Primary is true if the server was started as a primary. Promoted is true if it was started as a standby and its
	// promotion has been requested. If both are false, it was started as a standby or its role is unknown.
	Primary  bool `json:"primary"`
	Promoted bool `json:"promoted"`
	// Busy is true while the kill procedure or a start is in progress. The server does not count as down then, even if
	// Postmaster is 0.
	Busy bool `json:"busy"`
	// Starting is true while a start is in progress.
	Starting bool `json:"starting,omitempty"`
	// Lingering lists killed processes in uninterruptible sleep. They cannot run again, but they prevent a start.
	Lingering []int `json:"lingering,omitempty"`
	// Priority is the scheduling priority of the deadline thread: "fifo", "nice" or "normal".
	Priority string `json:"priority"`
	// KillMethod is "cgroup" or "scan".
	KillMethod string `json:"kill_method"`
	// NetFence is the state of the network fence.
	NetFence NetFenceState `json:"network_fence,omitempty"`
	// Watchdog is true if the token's watchdog device will reset the machine unless the server is down shortly after T.
	Watchdog bool `json:"watchdog,omitempty"`
	// FencedAt is the CLOCK_BOOTTIME of the last kill at a deadline, or 0 if there was none in this boot.
	FencedAt time.Duration `json:"fenced_at"`
	// PromiseUntil is the CLOCK_BOOTTIME at which the failsafe promise ends, or 0.
	PromiseUntil time.Duration `json:"promise_until"`
	// StateLost is true if this fencer found no state from the current boot when it started. Earlier promises are
	// unknown then, so the agent must wait until they have expired (docs/development/proofs.md, hazard 15).
	StateLost bool `json:"state_lost"`
	// LostAt is the CLOCK_BOOTTIME at which a fencer last found no state in this boot, or 0. Unlike StateLost it is
	// persisted, so another restart does not hide the loss. The agent uses it to compute how long unknown promises may
	// last.
	LostAt time.Duration `json:"lost_at,omitempty"`
	// Policy applies to a server that is writable without a token or whose deadline passes.
	Policy Policy `json:"policy"`
	// Version is the fencer's build version, and Program identifies its executable file.
	Version string `json:"version,omitempty"`
	Program string `json:"program,omitempty"`
	// PID is the fencer's PID. BackupPID is the PID of the backup fencer, or 0.
	PID       int `json:"pid"`
	BackupPID int `json:"backup_pid"`
	// LastExit is the exit status of the previous postmaster. It is valid if LastExitPid is not 0.
	LastExitPid int        `json:"last_exit_pid"`
	LastExit    ExitStatus `json:"last_exit"`
	// Problems describes the resources and privileges that this fencer could not obtain.
	Problems []string `json:"problems,omitempty"`
}

// NetFenceState is the state of the network fence.
type NetFenceState string

// States of the network fence.
const (
	NetFenceOff    NetFenceState = "off"    // disabled
	NetFenceReady  NetFenceState = "ready"  // will be installed with the next token
	NetFenceUp     NetFenceState = "up"     // blocks the port shortly after T
	NetFenceFailed NetFenceState = "failed" // enabled but unavailable; see State.Problems
)

// Available reports whether a server that is armed now is also protected by the network fence.
func (w NetFenceState) Available() bool { return w == NetFenceReady || w == NetFenceUp }

// StartSpec describes a postmaster to start.
type StartSpec struct {
	// Bin is the program. Args is the complete argument list, including argv[0].
	Bin  string   `json:"bin"`
	Args []string `json:"args"`
	// Env is the server's environment. If it is nil, the server inherits the fencer's.
	Env []string `json:"env"`
	// LogFile receives stdout and stderr, appended. If it is empty, the server inherits the fencer's.
	LogFile string `json:"log_file"`
	// Primary starts the server writable: standby.signal is removed, and the arm number and the deadline are checked
	// immediately before the fork. Otherwise standby.signal is first written durably.
	Primary bool   `json:"primary"`
	Arm     uint64 `json:"epoch"`
	// Recover makes a primary that was restored from a backup run archive recovery first, as configured by Args.
	Recover bool `json:"recover,omitempty"`
	// NetFence is the endpoint on which the server will listen. See Options.NetFence.
	NetFence netfence.Endpoint `json:"network_fence"`
}

// StopMode is a PostgreSQL shutdown mode.
type StopMode string

// Stop modes.
const (
	Smart     StopMode = "smart"
	Fast      StopMode = "fast"
	Immediate StopMode = "immediate"
)

// ExitStatus is the exit status of a process. Known is false for an adopted postmaster, because only the parent can
// read the status.
type ExitStatus struct {
	Known  bool `json:"known"`
	Code   int  `json:"code"`
	Signal int  `json:"signal"`
}

// EventKind is the type of an event.
type EventKind string

// Event kinds.
const (
	// EventExited means that the postmaster has exited. Its backends may still acknowledge commits until EventDown.
	EventExited EventKind = "exited"
	// EventDown means that no server process is left.
	EventDown EventKind = "down"
	// EventFenced means that the armed deadline passed and the first kill signals have been sent.
	EventFenced EventKind = "fenced"
	// EventExpired means that the armed deadline passed under PolicyObserve. The server keeps running without a token.
	EventExpired EventKind = "expired"
	// EventKilled means that a writable server without a token is being killed.
	EventKilled EventKind = "killed"
	// EventObserved means that a writable server without a token was detected, but the policy or a grace period
	// protects it.
	EventObserved EventKind = "observed"
	// EventHealth means that State.BackupPID, NetFence or Problems has changed. Pid is the backup fencer's.
	EventHealth EventKind = "health"
	// EventClosed is a client's last event and means that the connection has ended.
	EventClosed EventKind = "closed"
)

// Event is a notification from the fencer to the agent.
type Event struct {
	Kind   EventKind  `json:"kind"`
	Pid    int        `json:"pid,omitempty"`
	Status ExitStatus `json:"status"`
	// At is the CLOCK_BOOTTIME at which the event occurred.
	At time.Duration `json:"at"`
	// Arm is the number of the token that ended. It is set for EventFenced and EventExpired.
	Arm uint64 `json:"epoch,omitempty"`
	// Reason is a human-readable cause.
	Reason string `json:"reason,omitempty"`
	// Lingering is the same as State.Lingering.
	Lingering []int `json:"lingering,omitempty"`
	// NetFence and Problems are the same as in State. They are set for EventHealth.
	NetFence NetFenceState `json:"network_fence,omitempty"`
	Problems []string      `json:"problems,omitempty"`
}

// Now returns CLOCK_BOOTTIME, the clock of every absolute time in this package. It includes the time that the machine
// was suspended and cannot be set.
func Now() time.Duration { return sys.Now() }

// Replaceable reports whether Client.Replace can replace the fencer. It cannot replace PID 1, whose exit would end the
// container.
func (s State) Replaceable() bool { return s.Program != "" && s.PID != 1 }

// Watchdog describes a device that resets the machine unless it is written to in time (rows C-125 to C-128).
type Watchdog struct {
	// Device is the path of the device. Empty disables the watchdog.
	Device string `json:"device"`
	// Timeout is the time from the last write to the reset, in whole seconds.
	Timeout time.Duration `json:"timeout"`
	// After is the maximum time from T to the reset, unless the server is down by then.
	After time.Duration `json:"after"`
	// Testing means that Device is a pipe. The timeout is written to it as text.
	Testing bool `json:"testing,omitempty"`
}

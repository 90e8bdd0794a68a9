package daemon

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/fencer/internal/sys"
	"github.com/pgha/pgha/internal/fencer/netfence"
)

// savedState is the content of fencer.json, which a fencer leaves for its successor. It must survive a process crash
// but not a reboot. CLOCK_BOOTTIME values are meaningless after a reboot, so the file records the boot ID. It also
// records its directory, so that a copy of a node on the same machine does not take over the original's token or server
// (docs/concepts/safety.md, hazard 8).
//
// A stale deadline is safe, because an older T only kills the server earlier. A stale promise is not, so a promise is
// written before it is acknowledged.
type savedState struct {
	Version int    `json:"version"`
	BootID  string `json:"boot_id"`
	// DirID is the device and inode of the state directory, or empty if they could not be read.
	DirID string `json:"dir_id,omitempty"`

	Armed    bool          `json:"armed"`
	Token    fencer.Token  `json:"token"`
	UntilRaw time.Duration `json:"until_raw"`
	// LastArm is the highest arm number ever used. EndedArm is the highest one that was fenced.
	LastArm      uint64        `json:"last_epoch"`
	EndedArm     uint64        `json:"ended_epoch"`
	FencedAt     time.Duration `json:"fenced_at"`
	PromiseUntil time.Duration `json:"promise_until"`
	// LostAt is the same as fencer.State.LostAt.
	LostAt time.Duration `json:"lost_at,omitempty"`
	Policy fencer.Policy `json:"policy"`

	Server *savedServer `json:"server,omitempty"`

	// NetFence is the endpoint of the network fence. NetFenceSecret lets an unprivileged successor bypass the fence.
	NetFence       netfence.Endpoint `json:"network_fence"`
	NetFenceSecret netfence.Secret   `json:"network_fence_secret"`
}

// savedServer describes the postmaster that is running or, if Pid is 0, being started.
type savedServer struct {
	Pid      int    `json:"pid"`
	Start    int64  `json:"start"` // clock ticks since boot
	Primary  bool   `json:"primary"`
	Promoted bool   `json:"promoted"`
	Cgroup   string `json:"cgroup,omitempty"`
	// Control is the digest of pg_control at the start. See control.writableSince.
	Control string `json:"control,omitempty"`
	ExeDev  uint64 `json:"exe_dev"`
	ExeIno  uint64 `json:"exe_ino"`
}

const stateVersion = 1

func bootID() (string, error) {
	b, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return "", fmt.Errorf("could not read the boot ID: %w", err)
	}
	return strings.TrimSpace(string(b)), nil
}

// loadState reads the state file. If there is none from this boot, found is false and only the arm numbers are
// returned.
func loadState(dir, boot string) (d savedState, found bool, err error) {
	content, err := sys.ReadSmallFile(filepath.Join(dir, sys.StateName))
	if errors.Is(err, os.ErrNotExist) {
		return savedState{}, false, nil
	}
	if err != nil {
		return savedState{}, false, fmt.Errorf("could not read fencer state: %w", err)
	}
	d, err = decodeState(content)
	if err != nil {
		return savedState{}, false, err
	}
	if d.BootID != boot || d.DirID != "" && d.DirID != dirID(dir) {
		// The file is from another boot or was copied. Its server and promise do not apply here, but arm numbers must
		// keep increasing.
		return savedState{LastArm: d.LastArm, EndedArm: d.EndedArm}, false, nil
	}
	return d, true, nil
}

func decodeState(content []byte) (savedState, error) {
	var d savedState
	if err := json.Unmarshal(content, &d); err != nil {
		return savedState{}, fmt.Errorf("could not decode fencer state: %w", err)
	}
	if d.Version != stateVersion {
		return savedState{}, fmt.Errorf("could not decode fencer state: unknown version %d", d.Version)
	}
	return d, nil
}

// dirID distinguishes a directory from its copies within one boot. It returns "" on error.
func dirID(dir string) string {
	dev, ino, err := dataDirID(dir)
	if err != nil {
		return ""
	}
	return fmt.Sprintf("%d:%d", dev, ino)
}

func saveState(dir string, d savedState) error {
	d.DirID = dirID(dir)
	content, err := json.Marshal(d)
	if err != nil {
		return fmt.Errorf("could not encode fencer state: %w", err)
	}
	if err := sys.ReplaceFile(filepath.Join(dir, sys.StateName), append(content, '\n')); err != nil {
		return fmt.Errorf("could not write fencer state: %w", err)
	}
	return nil
}

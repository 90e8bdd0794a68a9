package cluster

import (
	"fmt"
	"strings"
)

// Mode is the replication mode of a run.
type Mode string

const (
	// Asynchronous means that a commit waits only for the primary's disk, so a failover can lose it.
	Asynchronous Mode = "async"
	// AnyOne means that the operator set synchronous_standby_names to ANY 1. The agents promote the most advanced
	// standby, so no acknowledged commit is lost while all standbys are reachable.
	AnyOne Mode = "any"
	// Synchronous is synchronous_mode: on.
	Synchronous Mode = "sync"
	// Quorum is synchronous_mode: quorum.
	Quorum Mode = "quorum"
)

// SetMode configures the replication mode. Call it after setting Names.
func (o *Options) SetMode(mode Mode) error {
	if o.DCS == nil {
		o.DCS = map[string]any{}
	}
	if o.Parameters == nil {
		o.Parameters = map[string]any{}
	}
	switch mode {
	case Asynchronous:
	case AnyOne:
		members := o.Names
		if len(members) == 0 {
			members = defaultNames()
		}
		o.Parameters["synchronous_standby_names"] = "ANY 1 (" + strings.Join(members, ", ") + ")"
	case Synchronous:
		o.DCS["synchronous_mode"] = true
	case Quorum:
		o.DCS["synchronous_mode"] = "quorum"
	default:
		return fmt.Errorf("replication mode %q: expected async, any, sync or quorum", mode)
	}
	o.Mode = mode
	return nil
}

func defaultNames() []string { return []string{"a", "b", "c"} }

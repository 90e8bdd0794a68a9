package cluster

import "fmt"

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

// Validate returns an error if the mode is unknown.
func (m Mode) Validate() error {
	_, err := m.initFlag()
	return err
}

// initFlag returns the value of --synchronous-mode. It is empty if m is.
func (m Mode) initFlag() (string, error) {
	switch m {
	case Asynchronous, AnyOne:
		return "off", nil
	case Synchronous:
		return "on", nil
	case Quorum, "":
		return string(m), nil
	}
	return "", fmt.Errorf("replication mode %q: expected async, any, sync or quorum", m)
}

func defaultNames() []string { return []string{"a", "b", "c"} }

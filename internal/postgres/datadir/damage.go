package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"time"
)

// damageFile is in the state directory. It is not tied to the data ID, because a rewind, a major upgrade and the crash
// of a standby change that ID and repair no page. Begin resets it when the directory is filled again.
const damageFile = "damage.json"

// Damage records the evidence of damaged pages in the data directory.
type Damage struct {
	// Evidence describes the first finding. It is empty if there is none.
	Evidence string    `json:"evidence,omitempty"`
	Found    time.Time `json:"found,omitzero"`
	// HandedOver is true if this member has begun to give up the primary role because of the finding.
	HandedOver bool `json:"handed_over,omitempty"`
	// Acknowledged is the time up to which findings are ignored.
	Acknowledged time.Time `json:"acknowledged,omitzero"`
}

// Damage returns the record. Once LoadDamage has succeeded, it neither reads the disk nor waits for a write.
func (d *Dir) Damage() Damage {
	if d.LoadDamage() != nil {
		return Damage{}
	}
	return *d.damage.Load()
}

// LoadDamage reads the record, unless it has been read before.
func (d *Dir) LoadDamage() error {
	if d.damage.Load() != nil {
		return nil
	}
	var stored Damage
	err := d.LoadJSON(damageFile, &stored)
	switch _, unreadable := errors.AsType[*fs.PathError](err); {
	case err == nil || errors.Is(err, fs.ErrNotExist):
	case unreadable:
		return fmt.Errorf("could not read the record of damaged pages: %w", err)
	default:
		stored = Damage{Evidence: "the record of an earlier finding is invalid", Found: time.Now()}
	}
	d.damage.CompareAndSwap(nil, &stored)
	return nil
}

// RecordDamage records a finding that was made at the given time, unless it is acknowledged or an earlier one is
// recorded. After an error, the finding is in effect but not durable.
func (d *Dir) RecordDamage(evidence string, at time.Time) error {
	return d.updateDamage(func(r *Damage) {
		if r.Evidence == "" && at.After(r.Acknowledged) {
			r.Evidence, r.Found = evidence, at
		}
	})
}

// AcknowledgeDamage discards all findings so far, including those that are recorded later.
func (d *Dir) AcknowledgeDamage() error {
	return d.updateDamage(func(r *Damage) { *r = Damage{Acknowledged: time.Now()} })
}

// SetHandedOver sets Damage.HandedOver if there is evidence.
func (d *Dir) SetHandedOver(done bool) error {
	return d.updateDamage(func(r *Damage) { r.HandedOver = done && r.Evidence != "" })
}

func (d *Dir) updateDamage(change func(*Damage)) error {
	d.damageMu.Lock()
	defer d.damageMu.Unlock()
	r := d.Damage()
	change(&r)
	d.damage.Store(&r)
	var err error
	if r == (Damage{}) {
		err = d.SaveState(damageFile, nil)
	} else {
		err = d.SaveJSON(damageFile, r)
	}
	if err != nil {
		return fmt.Errorf("could not save the record of damaged pages: %w", err)
	}
	return nil
}

package history

import (
	"context"
	"slices"

	"github.com/pgha/pgha/internal/dcs/storekey"
)

// RecordLostSlots adds logical slots to the losses of a stored role change.
func RecordLostSlots(ctx context.Context, store storekey.Store, change RoleChange, names []string) error {
	_, err := Key.Update(ctx, store, func(l *Log) {
		if i := slices.IndexFunc(l.RoleChanges, change.same); i >= 0 {
			lost := slices.Sorted(slices.Values(slices.Concat(l.RoleChanges[i].LostSlots, names)))
			l.RoleChanges[i].LostSlots = slices.Compact(lost)
		}
		l.merge(Log{}) // applies the size limit
	})
	return err
}

// AcknowledgeSlotLoss records that the leader of an epoch may forget the slots that it lacks.
func AcknowledgeSlotLoss(ctx context.Context, store storekey.Store, epoch uint64) error {
	_, err := Key.Update(ctx, store, func(l *Log) {
		l.SlotLossAcknowledged = epoch
		l.merge(Log{}) // allocates the lists
	})
	return err
}

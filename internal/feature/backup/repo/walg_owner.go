package repo

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/api/backupapi"
)

// WAL-G cannot change the user data of a backup. Annotations that are set later are therefore kept in an object of
// their own, which its retention ignores. Only those of one backup are needed, because a new backup has the record.

const walGAnnotationsObject = "pgha-annotations.json"

// laterAnnotations is the content of walGAnnotationsObject.
type laterAnnotations struct {
	Backup      string            `json:"backup"`
	Annotations map[string]string `json:"annotations"`
}

func (w *walG) SetOwner(ctx context.Context, b backupapi.Backup, o Owner) error {
	text, _ := json.Marshal(laterAnnotations{b.Name, o.Annotations()}) // strings always have a JSON form
	return w.put(ctx, walGAnnotationsObject, text)
}

// addLaterAnnotations applies the last SetOwner to backups.
func (w *walG) addLaterAnnotations(ctx context.Context, backups []backupapi.Backup) error {
	// st cat has the same exit status for a missing object and for a failure.
	out, err := w.run(ctx, nil, "st", "ls")
	if err != nil || !slices.Contains(strings.Fields(string(out)), walGAnnotationsObject) {
		return err
	}
	if out, err = w.run(ctx, nil, "st", "cat", walGAnnotationsObject); err != nil {
		return err
	}
	var later laterAnnotations
	_ = json.Unmarshal(out, &later) // after an interrupted upload it names no backup, and the leader writes it again
	for i, b := range backups {
		if b.Name == later.Backup {
			backups[i].Annotations = map[string]string{}
			maps.Copy(backups[i].Annotations, b.Annotations)
			maps.Copy(backups[i].Annotations, later.Annotations)
		}
	}
	return nil
}

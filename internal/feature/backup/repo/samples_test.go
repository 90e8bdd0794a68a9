package repo

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/base/storedformat"
	"github.com/pgha/pgha/test/samples"
)

func TestSamples_OpenWhole(t *testing.T) {
	samples.JSON[laterAnnotations](t, samples.Backup, walGAnnotationsObject)
	samples.Backup.Each(t, "pgbackrest-info", func(t *testing.T, s samples.Sample) {
		open := func(text string) (c Catalog, _ error) {
			var stanzas []stanzaInfo
			if err := json.Unmarshal([]byte(text), &stanzas); err != nil {
				t.Fatal(err)
			}
			_, err := c.addInfo(stanzas[0])
			return c, err
		}
		c, err := open(string(s.Data))
		if err != nil || len(c.Backups) == 0 {
			t.Fatalf("got %d backups, error %v", len(c.Backups), err)
		}
		b := c.Backups[len(c.Backups)-1]
		for name, value := range map[string]string{
			MemberAnnotation: b.Annotations[MemberAnnotation], OwnerAnnotation: c.Owner().ID, noteKey: b.Note,
		} {
			if stored := `"` + name + `":"`; strings.Contains(string(s.Data), stored) &&
				!strings.Contains(string(s.Data), stored+value+`"`) {
				t.Errorf("%s is opened as %q", name, value)
			}
		}

		newer := strings.ReplaceAll(string(s.Data), `"pgha-member":`, `"pgha-format":"99","pgha-member":`)
		if _, err := open(newer); !errors.As(err, new(*storedformat.Error)) {
			t.Errorf("a newer format was not refused: %v", err)
		}
	})
}

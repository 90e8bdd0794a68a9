package repo

import "github.com/pgha/pgha/internal/base/storedformat"

// FormatAnnotation holds the format of a backup's other annotations, and of pgha's files in it.
const FormatAnnotation = "pgha-format"

// CheckFormat returns a *storedformat.Error if a newer version has taken the backup. That refuses the whole repository,
// whose owner and retention follow from the annotations of all backups.
func CheckFormat(backup string, annotations map[string]string) error {
	if n := storedformat.Parse(annotations[FormatAnnotation]); n > storedformat.Current {
		return n.Check("backup " + backup)
	}
	return nil
}

package majorupgrade

import (
	"os"
	"path/filepath"
	"testing"
)

func TestCheckMissing_BlocksOnlyDeclaredUpgrade(t *testing.T) {
	for _, declared := range []bool{false, true} {
		var found findings
		if found.checkMissing([]string{"b"}, declared); len(found) != 1 || found.blocked() != declared {
			t.Errorf("declared %t: got %+v", declared, found)
		}
	}
}

func TestCheckRestoreCommand_RefusesOldArchive(t *testing.T) {
	for command, want := range map[string]bool{
		"":                                 false,
		"/bin/false":                       false,
		"cp /wal/%f %p":                    true,
		"cp /wal/$(cat PG_VERSION)/%f %p":  false,
		"pgbackrest archive-get %f \"%p\"": false,
	} {
		var found findings
		if found.checkRestoreCommand(command); found.blocked() != want {
			t.Errorf("%q: got %+v", command, found)
		}
	}
}

func TestMethod_ValidateRefusesOtherOptions(t *testing.T) {
	for method, valid := range map[Method]bool{"": true, Link: true, Clone: true, "swap": false, "check": false} {
		if err := method.Validate(); (err == nil) != valid {
			t.Errorf("%q: got %v", method, err)
		}
	}
}

// Whether the first directory can clone depends on the machine. TestMajorUpgrade_CloneNeedsReflinks has both cases.
func TestCheckClone_ChecksAllDirectoriesAndLeavesNoFiles(t *testing.T) {
	dir := t.TempDir()
	var found findings
	found.checkClone([]string{dir, filepath.Join(dir, "missing")})
	if entries, err := os.ReadDir(dir); !found.blocked() || err != nil || len(entries) > 0 {
		t.Errorf("findings %+v, files %v, error %v", found, entries, err)
	}
}

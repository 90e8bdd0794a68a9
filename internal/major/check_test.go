package major

import "testing"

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

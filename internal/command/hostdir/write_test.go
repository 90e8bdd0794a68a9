package hostdir

import (
	"os"
	"testing"
)

func TestOnlyRootControls_RefusesWritableAncestor(t *testing.T) {
	dir := t.TempDir()
	if err := os.Chmod(dir, 0o777); err != nil || OnlyRootControls(dir+"/a/b") || !OnlyRootControls("/etc/missing/dir") {
		t.Errorf("wrong result (chmod: %v)", err)
	}
}

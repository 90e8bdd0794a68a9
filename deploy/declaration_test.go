package deploy_test

import (
	"testing"

	"github.com/pgha/pgha/internal/config"
)

func TestDeclarations_AreValid(t *testing.T) {
	for _, path := range []string{"examples/declaration.yml", "compose/declaration/cluster.yml"} {
		if _, err := config.ParseDeclaration(path, []byte(readFile(t, path)), config.ReadRelativeTo(path)); err != nil {
			t.Error(err)
		}
	}
}

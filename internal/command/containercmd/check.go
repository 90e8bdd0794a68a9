package containercmd

import (
	"encoding/json"
	"fmt"
	"os"

	"github.com/pgha/pgha/internal/container"
)

// Check implements CheckCommand.
func Check(path string) error {
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	var release container.Release
	if err := json.Unmarshal(text, &release); err != nil {
		return fmt.Errorf("could not parse %s: %w", path, err)
	}
	if len(release.Sets) == 0 {
		return fmt.Errorf("%s describes no members: use the image that belongs to the chart", path)
	}
	if found := release.Check(); len(found) > 0 {
		return fmt.Errorf("invalid values; nothing was changed\n%w", found)
	}
	return nil
}

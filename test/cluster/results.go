package cluster

import (
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"time"
)

// Median returns the median of a non-empty list. For an even length it returns the upper middle value.
func Median(all []time.Duration) time.Duration {
	sorted := slices.Clone(all)
	slices.Sort(sorted)
	return sorted[len(sorted)/2]
}

// WriteJSON writes results to the file at path, or to standard output if path is "-". It does nothing if path is empty.
func WriteJSON(path string, results any) error {
	if path == "" {
		return nil
	}
	data, err := json.MarshalIndent(results, "", "  ")
	if err != nil {
		return fmt.Errorf("could not encode results: %w", err)
	}
	data = append(data, '\n')
	if path == "-" {
		_, err = os.Stdout.Write(data)
		return err
	}
	return os.WriteFile(path, data, 0o644)
}

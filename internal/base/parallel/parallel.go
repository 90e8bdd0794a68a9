// Package parallel queries several hosts at once, so that a slow one does not delay the requests to the others.
package parallel

import "sync"

// Map calls f concurrently for all items, and returns the results in the order of items.
func Map[T, R any](items []T, f func(T) R) []R {
	results := make([]R, len(items))
	var wg sync.WaitGroup
	for i, item := range items {
		wg.Go(func() { results[i] = f(item) })
	}
	wg.Wait()
	return results
}

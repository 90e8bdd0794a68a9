package kube

import (
	"context"
	"crypto/rand"
	"fmt"
	"net/http"
	"slices"
)

// initialPrefix marks the Secret keys that hold user-supplied initial values. Later patchs to them are ignored,
// because the database already uses the password.
const initialPrefix = "initial-"

// FillSecret sets those of the given keys that are empty in a Secret, and returns their names. Each gets the value of
// initial-KEY if that exists, and otherwise a random password. With concurrent callers, the first write wins.
func (c *Client) FillSecret(ctx context.Context, name string, keys []string) ([]string, error) {
	for {
		var secret struct {
			Metadata struct {
				ResourceVersion string `json:"resourceVersion"`
			} `json:"metadata"`
			Data map[string][]byte `json:"data"`
		}
		if err := c.call(ctx, http.MethodGet, secretsPath, name, "", nil, &secret); err != nil {
			return nil, fmt.Errorf("could not read Secret %s: %w", name, err)
		}
		missing := slices.DeleteFunc(slices.Clone(keys), func(k string) bool { return len(secret.Data[k]) > 0 })
		if len(missing) == 0 {
			return nil, nil
		}
		values := map[string][]byte{}
		for _, k := range missing {
			if values[k] = secret.Data[initialPrefix+k]; len(values[k]) == 0 {
				values[k] = []byte(rand.Text())
			}
		}
		// The resource version makes the patch fail after a concurrent write.
		patch := map[string]any{"metadata": map[string]any{"resourceVersion": secret.Metadata.ResourceVersion}, "data": values}
		err := c.call(ctx, http.MethodPatch, secretsPath, name, contentMergePatch, patch, nil)
		if isStatus(err, http.StatusConflict) {
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("could not update Secret %s: %w", name, err)
		}
		return missing, nil
	}
}

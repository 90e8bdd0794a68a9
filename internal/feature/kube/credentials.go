package kube

import (
	"context"
	"crypto/rand"
	"fmt"
	"net/http"
)

// initialPrefix marks the Secret keys that hold user-supplied initial values. Later changes to them are ignored,
// because the database already uses the password.
const initialPrefix = "initial-"

// FillSecret sets those of the given keys that are empty in a Secret, and returns their names. Each gets the value of
// initial-KEY if that exists, and otherwise a random password. With concurrent callers, the first write wins.
func (c *Client) FillSecret(ctx context.Context, name string, keys []string) (filled []string, err error) {
	err = c.UpdateSecret(ctx, name, func(data map[string][]byte) (map[string][]byte, error) {
		filled = nil
		values := map[string][]byte{}
		for _, k := range keys {
			if len(data[k]) > 0 {
				continue
			}
			filled = append(filled, k)
			if values[k] = data[initialPrefix+k]; len(values[k]) == 0 {
				values[k] = []byte(rand.Text())
			}
		}
		return values, nil
	})
	if err != nil {
		return nil, err
	}
	return filled, nil
}

// UpdateSecret writes the keys that change returns for the current data of a Secret. After a concurrent write it calls
// change again.
func (c *Client) UpdateSecret(
	ctx context.Context, name string, change func(data map[string][]byte) (map[string][]byte, error),
) error {
	for {
		var secret struct {
			Metadata struct {
				ResourceVersion string `json:"resourceVersion"`
			} `json:"metadata"`
			Data map[string][]byte `json:"data"`
		}
		if err := c.call(ctx, http.MethodGet, secretsPath, name, "", nil, &secret); err != nil {
			return fmt.Errorf("could not read Secret %s: %w", name, err)
		}
		values, err := change(secret.Data)
		if err != nil || len(values) == 0 {
			return err
		}
		// The resource version makes the patch fail after a concurrent write.
		patch := map[string]any{"metadata": map[string]any{"resourceVersion": secret.Metadata.ResourceVersion}, "data": values}
		err = c.call(ctx, http.MethodPatch, secretsPath, name, contentMergePatch, patch, nil)
		if isStatus(err, http.StatusConflict) {
			continue
		}
		if err != nil {
			return fmt.Errorf("could not update Secret %s: %w", name, err)
		}
		return nil
	}
}

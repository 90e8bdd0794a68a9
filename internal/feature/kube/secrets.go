package kube

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"regexp"
	"slices"
)

// The gateway passes on requests only for Secrets that have one of these annotations, which the agent cannot set. The
// token may also read the cluster secret and the application's password, for the init container.
const (
	// roleAnnotation names the role whose credentials a Secret holds. The agent may read and write it.
	roleAnnotation = "pgha/role"
	// memberAnnotation marks the Secret with the members' passwords. The agent may write those, but read nothing.
	memberAnnotation = "pgha/member-passwords"
)

// Keys of the Secret with the members' passwords.
const (
	KeySuperuser   = "superuser"
	KeyReplication = "standby"
	KeyRESTAPI     = "restapi"
)

// secretName is like objectName, but allows dots.
var secretName = regexp.MustCompile(`^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$`)

type annotatedSecret struct {
	Metadata struct {
		Annotations map[string]string `json:"annotations"`
	} `json:"metadata"`
	Data map[string][]byte `json:"data"`
}

type secretPatch struct {
	Data map[string][]byte `json:"data"`
}

// RoleSecret returns the data of the Secret for a role's credentials. It fails if the Secret belongs to another role.
func (c *Client) RoleSecret(ctx context.Context, name, role string) (map[string][]byte, error) {
	var secret annotatedSecret
	if err := c.call(ctx, http.MethodGet, secretsPath, name, "", nil, &secret); err != nil {
		if isStatus(err, http.StatusForbidden) || isStatus(err, http.StatusNotFound) {
			return nil, fmt.Errorf("Secret %s is missing or not accessible: add the role to the Helm value roles", name) //nolint:staticcheck // a Kubernetes kind
		}
		return nil, fmt.Errorf("could not read Secret %s: %w", name, err)
	}
	if owner := secret.Metadata.Annotations[roleAnnotation]; owner != role {
		return nil, fmt.Errorf("could not use Secret %s: its annotation %s is %q, not %q", name, roleAnnotation, owner, role)
	}
	return secret.Data, nil
}

// PatchSecret sets keys of a Secret, and leaves the others unchanged.
func (c *Client) PatchSecret(ctx context.Context, name string, data map[string][]byte) error {
	if err := c.call(ctx, http.MethodPatch, secretsPath, name, contentMergePatch, secretPatch{data}, nil); err != nil {
		return fmt.Errorf("could not update Secret %s: %w", name, err)
	}
	return nil
}

// handleSecrets adds the gateway's routes for Secrets.
func (c *Client) handleSecrets(mux *http.ServeMux) {
	for _, method := range []string{http.MethodGet, http.MethodPatch} {
		mux.HandleFunc(method+" "+fmt.Sprintf(secretsPath, c.namespace)+"{name}", func(w http.ResponseWriter, r *http.Request) {
			out, err := c.forwardSecret(r, r.PathValue("name"))
			respond(w, out, err)
		})
	}
}

func (c *Client) forwardSecret(r *http.Request, name string) (json.RawMessage, error) {
	if !secretName.MatchString(name) {
		return nil, refuse("the name %q", name)
	}
	var secret annotatedSecret
	if err := c.call(r.Context(), http.MethodGet, secretsPath, name, "", nil, &secret); err != nil {
		return nil, err
	}
	ofRole := secret.Metadata.Annotations[roleAnnotation] != ""
	if !ofRole && (r.Method != http.MethodPatch || secret.Metadata.Annotations[memberAnnotation] == "") {
		return nil, refuse("access to Secret %s", name)
	}
	if r.Method != http.MethodPatch {
		return json.Marshal(secret)
	}
	var patch secretPatch
	decoder := bodyDecoder(r)
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&patch); err != nil || len(patch.Data) == 0 { // null would delete all keys
		return nil, refuse("a patch of anything but data")
	}
	for _, key := range slices.Sorted(maps.Keys(patch.Data)) {
		if len(patch.Data[key]) == 0 || !ofRole && !slices.Contains([]string{KeySuperuser, KeyReplication, KeyRESTAPI}, key) {
			return nil, refuse("this change of the key %q", key)
		}
	}
	return nil, c.PatchSecret(r.Context(), name, patch.Data)
}

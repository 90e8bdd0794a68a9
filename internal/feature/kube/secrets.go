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
	// memberAnnotation marks the Secret with the members' passwords. The agent may write those. It cannot read that
	// Secret through the gateway, but the SecretReconciler's copy of all generated Secrets is on the agent's volume.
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

// secret holds the fields of a Secret that this package uses.
type secret struct {
	Metadata secretMetadata    `json:"metadata"`
	Data     map[string][]byte `json:"data"`
}

type secretMetadata struct {
	Name            string            `json:"name,omitempty"`
	ResourceVersion string            `json:"resourceVersion,omitempty"`
	Labels          map[string]string `json:"labels,omitempty"`
	Annotations     map[string]string `json:"annotations,omitempty"`
	OwnerReferences []json.RawMessage `json:"ownerReferences,omitempty"`
}

type secretPatch struct {
	Data map[string][]byte `json:"data"`
}

// maxValueSize returns how many bytes the agent may write to a key of a role's Secret, or else of the Secret with the
// members' passwords. It is 0 for all keys but those that package passwords writes.
func maxValueSize(key string, ofRole bool) int {
	switch {
	case ofRole && slices.Contains([]string{"uri", "jdbc-uri"}, key):
		return 6 << 10
	case ofRole && slices.Contains([]string{keyRolePassword, "user", "username", "host", "port", "dbname"}, key),
		!ofRole && slices.Contains([]string{KeySuperuser, KeyReplication, KeyRESTAPI}, key):
		return 1 << 10
	}
	return 0
}

func (c *Client) getSecret(ctx context.Context, name string) (s secret, err error) {
	if err := c.call(ctx, http.MethodGet, secretsPath, name, "", nil, &s); err != nil {
		return s, fmt.Errorf("could not read Secret %s: %w", name, err)
	}
	return s, nil
}

// writeSecret gives the Secret s the metadata and the data, and creates it if necessary. It fails with the status 409
// if the data has changed since s was read. Unless origin is empty, it sets originAnnotation together with the data.
func (c *Client) writeSecret(
	ctx context.Context, s secret, metadata secretMetadata, data map[string][]byte, origin string,
) (secret, error) {
	var err error
	if read := s.Data; !hasAll(s.Metadata.Labels, metadata.Labels) ||
		!hasAll(s.Metadata.Annotations, metadata.Annotations) {
		// RBAC can limit the verb create to names only for a server-side apply. That has no precondition, so it must
		// not include the data.
		object := map[string]any{"apiVersion": "v1", "kind": "Secret", "metadata": metadata}
		s = secret{}
		err = c.call(ctx, http.MethodPatch, secretsPath, metadata.Name+"?fieldManager=pgha&force=true", contentApply,
			object, &s)
		if err == nil && !sameData(s.Data, read) {
			err = &StatusError{http.StatusConflict, "it has been modified"}
		}
	}
	if err == nil && !sameData(s.Data, data) {
		patch := secret{secretMetadata{ResourceVersion: s.Metadata.ResourceVersion}, data}
		if origin != "" {
			patch.Metadata.Annotations = map[string]string{originAnnotation: origin}
		}
		s = secret{}
		err = c.call(ctx, http.MethodPatch, secretsPath, metadata.Name, contentMergePatch, patch, &s)
	}
	if err != nil {
		return s, fmt.Errorf("could not write Secret %s: %w", metadata.Name, err)
	}
	return s, nil
}

func hasAll(m, wanted map[string]string) bool {
	for key, value := range wanted {
		if have, found := m[key]; !found || have != value {
			return false
		}
	}
	return true
}

// RoleSecret returns the data of the Secret for a role's credentials. It fails if the Secret belongs to another role.
func (c *Client) RoleSecret(ctx context.Context, name, role string) (map[string][]byte, error) {
	s, err := c.getSecret(ctx, name)
	if isStatus(err, http.StatusForbidden) || isStatus(err, http.StatusNotFound) {
		return nil, fmt.Errorf("Secret %s is missing or not accessible: add the role to the Helm value roles", name) //nolint:staticcheck // a Kubernetes kind
	} else if err != nil {
		return nil, err
	}
	if owner := s.Metadata.Annotations[roleAnnotation]; owner != role {
		return nil, fmt.Errorf("could not use Secret %s: its annotation %s is %q, not %q",
			name, roleAnnotation, owner, role)
	}
	return s.Data, nil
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
		mux.HandleFunc(method+" "+fmt.Sprintf(secretsPath,
			c.namespace)+"{name}", func(w http.ResponseWriter, r *http.Request) {
			out, err := c.forwardSecret(r, r.PathValue("name"))
			respond(w, out, err)
		})
	}
}

func (c *Client) forwardSecret(r *http.Request, name string) (json.RawMessage, error) {
	if !secretName.MatchString(name) {
		return nil, refuse("the name %q", name)
	}
	read := c.getSecret
	if c.reconciler != nil {
		read = c.reconciler.read
	}
	s, err := read(r.Context(), name)
	if err != nil {
		return nil, err
	}
	ofRole := s.Metadata.Annotations[roleAnnotation] != ""
	if !ofRole && (r.Method != http.MethodPatch || s.Metadata.Annotations[memberAnnotation] == "") {
		return nil, refuse("access to Secret %s", name)
	}
	if r.Method != http.MethodPatch {
		return json.Marshal(s)
	}
	var patch secretPatch
	decoder := bodyDecoder(r)
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&patch); err != nil || len(patch.Data) == 0 { // null would delete all keys
		return nil, refuse("a patch of anything but data")
	}
	for _, key := range slices.Sorted(maps.Keys(patch.Data)) {
		if size := len(patch.Data[key]); size == 0 || size > maxValueSize(key, ofRole) {
			return nil, refuse("a value of %d bytes for the key %q", size, key)
		}
	}
	if err := c.PatchSecret(r.Context(), name, patch.Data); err != nil {
		return nil, err
	}
	_, _ = read(r.Context(), name) // updates the copy, as the SecretReconciler also does periodically
	return nil, nil
}

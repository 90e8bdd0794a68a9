package kubeclient

import (
	"context"
	"fmt"
	"net/http"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/pgha/pgha/internal/base/kubeapi"
)

// The gateway passes on requests only for Secrets that have one of these annotations, which the agent cannot set. The
// token may also read the cluster secret and the application's password, for the init container.
const (
	// RoleAnnotation names the role whose credentials a Secret holds. The agent may read and write it.
	RoleAnnotation = "pgha/role"
	// MemberAnnotation marks the Secret with the members' passwords. The agent may write those. It cannot read that
	// Secret through the gateway, but the gateway's copy of all generated Secrets is on the agent's volume.
	MemberAnnotation = "pgha/member-passwords"
)

// Secret holds the fields of the API object that pgha uses.
type Secret struct {
	Metadata metav1.ObjectMeta `json:"metadata"`
	Data     map[string][]byte `json:"data"`
}

// SecretPatch is the only change of a Secret that an agent can make.
type SecretPatch struct {
	Data map[string][]byte `json:"data"`
}

// GetSecret reads a Secret.
func (c *Client) GetSecret(ctx context.Context, name string) (s Secret, err error) {
	if err := c.Call(ctx, http.MethodGet, SecretsPath, name, "", nil, &s); err != nil {
		return s, fmt.Errorf("could not read Secret %s: %w", name, err)
	}
	return s, nil
}

// RoleSecret returns the data of the Secret for a role's credentials. It fails if the Secret belongs to another role.
func (c *Client) RoleSecret(ctx context.Context, name, role string) (map[string][]byte, error) {
	s, err := c.GetSecret(ctx, name)
	if kubeapi.IsStatus(err, http.StatusForbidden) || kubeapi.IsStatus(err, http.StatusNotFound) {
		return nil, fmt.Errorf("Secret %s is missing or not accessible: add the role to the Helm value roles", name)
	} else if err != nil {
		return nil, err
	}
	if owner := s.Metadata.Annotations[RoleAnnotation]; owner != role {
		return nil, fmt.Errorf("could not use Secret %s: its annotation %s is %q, not %q",
			name, RoleAnnotation, owner, role)
	}
	return s.Data, nil
}

// PatchSecret sets keys of a Secret, and leaves the others unchanged.
func (c *Client) PatchSecret(ctx context.Context, name string, data map[string][]byte) error {
	err := c.Call(ctx, http.MethodPatch, SecretsPath, name, kubeapi.ContentMergePatch, SecretPatch{data}, nil)
	if err != nil {
		return fmt.Errorf("could not update Secret %s: %w", name, err)
	}
	return nil
}

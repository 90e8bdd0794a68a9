package gateway

import (
	"context"
	"encoding/json"
	"maps"
	"net/http"
	"regexp"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/pgha/pgha/internal/base/credential"
	"github.com/pgha/pgha/internal/feature/kube/kubeclient"
)

// secretName is like objectName, but allows dots.
var secretName = regexp.MustCompile(`^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$`)

// The number of bytes that the agent may write to each key of a role's Secret, and of the Secret with the members'
// passwords. These are the keys that package passwords writes.
var (
	roleValueSizes = map[string]int{
		"uri": 6 << 10, "libpq-uri": 6 << 10, "jdbc-uri": 6 << 10, "ca.crt": credential.MaxCASize,
		keyRolePassword: 1 << 10, "user": 1 << 10, "username": 1 << 10,
		"host": 1 << 10, "port": 1 << 10, "dbname": 1 << 10, "sslmode": 1 << 10,
	}
	memberValueSizes = map[string]int{
		credential.KeySuperuser: 1 << 10, credential.KeyReplication: 1 << 10, credential.KeyRESTAPI: 1 << 10,
	}
)

// maxValueSize is 0 for a key that the agent may not write.
func maxValueSize(key string, ofRole bool) int {
	if ofRole {
		return roleValueSizes[key]
	}
	return memberValueSizes[key]
}

// readSecret restores a generated Secret first, if it is lost, and updates the member's copy.
func (g *gateway) readSecret(ctx context.Context, name string) (kubeclient.Secret, error) {
	if g.secrets == nil {
		return g.api.GetSecret(ctx, name)
	}
	return g.secrets.read(ctx, name)
}

func (g *gateway) forwardSecretRead(r *http.Request, name string, out *json.RawMessage) error {
	s, err := g.readSecret(r.Context(), name)
	if err != nil {
		return err
	}
	if s.Metadata.Annotations[kubeclient.RoleAnnotation] == "" {
		return refuse("access to Secret %s", name)
	}
	s.Metadata = metav1.ObjectMeta{Name: s.Metadata.Name, Annotations: s.Metadata.Annotations}
	*out, err = json.Marshal(s)
	return err
}

func (g *gateway) forwardSecretPatch(r *http.Request, name string, _ *json.RawMessage) error {
	s, err := g.readSecret(r.Context(), name)
	if err != nil {
		return err
	}
	ofRole := s.Metadata.Annotations[kubeclient.RoleAnnotation] != ""
	if !ofRole && s.Metadata.Annotations[kubeclient.MemberAnnotation] == "" {
		return refuse("access to Secret %s", name)
	}
	var patch kubeclient.SecretPatch
	decoder := bodyDecoder(r)
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&patch); err != nil || len(patch.Data) == 0 { // null would delete all keys
		return refuse("a patch of anything but data")
	}
	for _, key := range slices.Sorted(maps.Keys(patch.Data)) {
		if size := len(patch.Data[key]); size == 0 || size > maxValueSize(key, ofRole) {
			return refuse("a value of %d bytes for the key %q", size, key)
		}
	}
	if err := g.api.PatchSecret(r.Context(), name, patch.Data); err != nil {
		return err
	}
	_, _ = g.readSecret(r.Context(), name) // updates the copy, as the secretReconciler also does periodically
	return nil
}

package gateway

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/pgha/pgha/internal/base/credential"
	"github.com/pgha/pgha/internal/feature/kube/kubeclient"
)

// managedByLabel names the tool that manages an object.
const managedByLabel = "app.kubernetes.io/managed-by"

// Keys of the Secret with the cluster secret, and of a role's Secret.
const (
	keyClusterSecret = "secret"
	keyCA            = "ca.crt"
	keyRolePassword  = "password"
)

// SecretPlan lists the Secrets that the members create. The Helm chart writes it to a file, as JSON.
type SecretPlan struct {
	// ClusterSecret and Credentials name the Secrets without which a member cannot start. Each is empty if the user
	// provides that Secret. InitialCredentials names the Secret with the passwords that the user chose.
	ClusterSecret      string `json:"clusterSecret"`
	Credentials        string `json:"credentials"`
	InitialCredentials string `json:"initialCredentials"`
	// Roles maps the name of each role's Secret to the role.
	Roles map[string]string `json:"roles"`
	// Labels and Annotations are set on all of these Secrets.
	Labels      map[string]string `json:"labels"`
	Annotations map[string]string `json:"annotations"`
	// Members names all pods. The data volume of each has the claim ClaimTemplate-POD.
	Members       []string `json:"members"`
	ClaimTemplate string   `json:"claimTemplate"`
}

func readSecretPlan(path string) (*SecretPlan, error) {
	var plan SecretPlan
	text, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(text, &plan)
	}
	if err != nil {
		return nil, fmt.Errorf("could not read the list of Secrets in %s: %w", path, err)
	}
	return &plan, nil
}

// memberSecrets returns the names of the Secrets without which a member cannot start.
func (p *SecretPlan) memberSecrets() []string {
	return slices.DeleteFunc([]string{p.ClusterSecret, p.Credentials}, func(name string) bool { return name == "" })
}

func (p *SecretPlan) names() []string {
	return append(p.memberSecrets(), slices.Sorted(maps.Keys(p.Roles))...)
}

// required returns the keys that the named Secret must have.
func (p *SecretPlan) required(name string) []string {
	switch name {
	case p.ClusterSecret:
		return []string{keyClusterSecret, keyCA}
	case p.Credentials:
		return []string{
			"username", credential.KeySuperuser, "admin", credential.KeyReplication, credential.KeyRESTAPI,
			"monitor", "pooler",
		}
	}
	return []string{keyRolePassword}
}

// missing returns the required keys that are empty in data.
func (p *SecretPlan) missing(name string, data map[string][]byte) []string {
	return slices.DeleteFunc(p.required(name), func(key string) bool { return len(data[key]) > 0 })
}

// copied returns the part of data that the members copy: the required keys, and those that the agent writes.
func (p *SecretPlan) copied(name string, data map[string][]byte) map[string][]byte {
	data = maps.Clone(data)
	maps.DeleteFunc(data, func(key string, _ []byte) bool {
		return !slices.Contains(p.required(name), key) && maxValueSize(key, p.Roles[name] != "") == 0
	})
	return data
}

// metadata returns the labels and annotations of the named Secret.
func (p *SecretPlan) metadata(name string) metav1.ObjectMeta {
	m := metav1.ObjectMeta{Name: name, Labels: p.Labels, Annotations: map[string]string{}}
	maps.Copy(m.Annotations, p.Annotations)
	if name == p.Credentials {
		m.Annotations[kubeclient.MemberAnnotation] = "true"
	} else if role := p.Roles[name]; role != "" {
		m.Annotations[kubeclient.RoleAnnotation] = role
	}
	return m
}

// checkOwner rejects an existing Secret that belongs to something else. The name of a role's Secret can be any, so that
// Secret is used only if it has the role's annotation, or nothing but a password and no other manager.
func (p *SecretPlan) checkOwner(name string, s kubeclient.Secret) error {
	m := s.Metadata
	if owner := m.Labels[kubeclient.ClusterLabel]; owner != "" && owner != p.Labels[kubeclient.ClusterLabel] {
		return fmt.Errorf("could not use Secret %s: its label %s names the cluster %s; choose another name",
			name, kubeclient.ClusterLabel, owner)
	}
	onlyPassword := m.Annotations[kubeclient.RoleAnnotation] == "" && len(s.Data) == 1 && len(s.Data[keyRolePassword]) > 0
	adoptable := onlyPassword && len(m.OwnerReferences) == 0 && m.Labels[managedByLabel] == ""
	if role := p.Roles[name]; role != "" && m.Annotations[kubeclient.RoleAnnotation] != role && !adoptable {
		return fmt.Errorf(
			"could not use the existing Secret %s: to allow that, run kubectl annotate secret %[1]s %s=%s",
			name, kubeclient.RoleAnnotation, role,
		)
	}
	return nil
}

package kube

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"slices"

	"github.com/pgha/pgha/internal/base/pki"
)

// clusterLabel holds the name of the cluster on each of its objects.
const clusterLabel = "pgha/cluster"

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
		return []string{"username", KeySuperuser, "admin", KeyReplication, KeyRESTAPI, "monitor", "pooler"}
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
func (p *SecretPlan) metadata(name string) secretMetadata {
	m := secretMetadata{Name: name, Labels: p.Labels, Annotations: map[string]string{}}
	maps.Copy(m.Annotations, p.Annotations)
	if name == p.Credentials {
		m.Annotations[memberAnnotation] = "true"
	} else if role := p.Roles[name]; role != "" {
		m.Annotations[roleAnnotation] = role
	}
	return m
}

// checkOwner rejects an existing Secret that belongs to something else. The name of a role's Secret can be any, so that
// Secret is used only if it has the role's annotation, or nothing but a password and no other manager.
func (p *SecretPlan) checkOwner(name string, s secret) error {
	m := s.Metadata
	if owner := m.Labels[clusterLabel]; owner != "" && owner != p.Labels[clusterLabel] {
		return fmt.Errorf("could not use Secret %s: its label %s names the cluster %s; choose another name",
			name, clusterLabel, owner)
	}
	onlyPassword := m.Annotations[roleAnnotation] == "" && len(s.Data) == 1 && len(s.Data[keyRolePassword]) > 0
	adoptable := onlyPassword && len(m.OwnerReferences) == 0 && m.Labels[managedByLabel] == ""
	if role := p.Roles[name]; role != "" && m.Annotations[roleAnnotation] != role && !adoptable {
		return fmt.Errorf(
			"could not use the existing Secret %s: to allow that, run kubectl annotate secret %[1]s %s=%s",
			name, roleAnnotation, role,
		)
	}
	return nil
}

// generate adds the missing keys of one of the members' Secrets to data. If hasData is set, it refuses to make up a
// value that the existing cluster already uses.
func (k *SecretReconciler) generate(
	ctx context.Context, plan *SecretPlan, name string, data map[string][]byte, hasData bool,
) error {
	if name == plan.Credentials && len(plan.missing(name, data)) > 0 {
		initial, err := k.api.getSecret(ctx, plan.InitialCredentials)
		if err != nil {
			return err
		}
		fillMissing(data, initial.Data)
	}
	missing := plan.missing(name, data)
	inUse := func(key string) bool { return key == keyClusterSecret || key == KeySuperuser || key == KeyReplication }
	if i := slices.IndexFunc(missing, inUse); i >= 0 && hasData {
		return fmt.Errorf("%w: Secret %s has no key %s, and this member has data but no copy of it; "+
			"create the Secret with the previous values", ErrSecretLost, name, missing[i])
	}
	if name == plan.ClusterSecret {
		return completeClusterSecret(data)
	}
	for _, key := range missing {
		data[key] = []byte(rand.Text())
	}
	return nil
}

// completeClusterSecret generates the secret if it is missing, and sets the certificate of its CA.
func completeClusterSecret(data map[string][]byte) error {
	secret := cmp.Or(string(data[keyClusterSecret]), pki.NewSecret())
	identity, err := pki.Load(pki.Options{Secret: secret})
	if err != nil {
		return err
	}
	data[keyClusterSecret], data[keyCA] = []byte(secret), identity.BundlePEM()
	return nil
}

// fillMissing copies the keys of from that are empty in data.
func fillMissing(data, from map[string][]byte) {
	for key, value := range from {
		if len(data[key]) == 0 {
			data[key] = value
		}
	}
}

func sameData(a, b map[string][]byte) bool { return maps.EqualFunc(a, b, bytes.Equal) }

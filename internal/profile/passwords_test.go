package profile_test

import (
	"testing"

	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/profile"
)

// Released versions have stored these passwords in clusters. The expected values were computed without this package.
func TestDerivations_AreStable(t *testing.T) {
	const token = "pgha1-ABCDEFGHIJKLMNOPQRSTUVWXYZ-000000"
	secret := pki.SecretFromPassword("correct horse battery staple 42", "main")
	for _, tt := range []struct{ name, got, want string }{
		{"a container's secret", secret, "a3615f5c5ca64c7700515f4baad17ae26fa484cfc167530eb9d3549927c3bbbf"},
		{"a container's replicator", profile.ContainerPassword(secret, profile.ContainerReplication), "1ee4fda69c6d3a5eb80a9d3dababa37b"},
		{"a container's REST API", profile.ContainerPassword(secret, profile.ContainerRESTAPI), "56a1e73748659c69a22101b9669ba90f"},
		{"a host's superuser", profile.Password(token, "superuser"), "07b9dda427a24c9a950045b442c4e155"},
		{"a host's admin", profile.Password(token, "admin"), "e4c9c1ee62a81ec96f0506577eee39c0"},
		{"a secret of another form", profile.Password("own-secret", "restapi"), "574e4889adc45ea16206854d45653006"},
	} {
		if tt.got != tt.want {
			t.Errorf("%s: got %s, want %s", tt.name, tt.got, tt.want)
		}
	}
}

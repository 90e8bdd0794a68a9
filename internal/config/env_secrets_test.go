package config

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/postgres/proc"
)

// secretSettings returns the paths of the settings of type Secret in a section.
func secretSettings(section reflect.Type, prefix string) (paths []string) {
	for section.Kind() == reflect.Pointer {
		section = section.Elem()
	}
	if section == reflect.TypeFor[Secret]() {
		return []string{prefix}
	}
	if section.Kind() != reflect.Struct {
		return nil
	}
	for field := range section.Fields() {
		if name, _, _ := strings.Cut(field.Tag.Get("yaml"), ","); name != "" && name != "-" {
			paths = append(paths, secretSettings(field.Type, prefix+name+".")...)
		}
	}
	return paths
}

// Package proc recognizes these variables by their names alone.
func TestVariables_SecretsDoNotReachPostgres(t *testing.T) {
	secrets, found := secretSettings(reflect.TypeFor[Config](), ""), 0
	for _, v := range variables() {
		if !slices.ContainsFunc(secrets, func(path string) bool { return strings.HasPrefix(path, v.path+".") }) {
			continue
		}
		found++
		t.Setenv(v.name, "secret")
		if slices.Contains(proc.Environment(), v.name+"=secret") {
			t.Errorf("%s holds the secret %s, but is passed to PostgreSQL", v.name, v.path)
		}
	}
	if found < 15 {
		t.Errorf("found only %d variables for the secrets %q", found, secrets)
	}
}

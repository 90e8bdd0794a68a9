package kube_test

import (
	"bytes"
	"flag"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"
)

var update = flag.Bool("update", false, "rewrite pgha-operator/crd.yaml")

// maxReplicas limits all numbers of pods, because the operator renders a list of their names.
const maxReplicas = 100

type schema = map[string]any

func readYAML(t *testing.T, path string, out any) {
	t.Helper()
	text, err := os.ReadFile(path)
	if err == nil {
		err = yaml.Unmarshal(text, out)
	}
	if err != nil {
		t.Fatal(err)
	}
}

func TestOperatorCRD_MatchesTheValues(t *testing.T) {
	var crd, values schema
	var defaults yaml.Node
	readYAML(t, "testdata/operator/crd.yaml", &crd)
	readYAML(t, chartDir+"/values.schema.json", &values)
	readYAML(t, chartDir+"/values.yaml", &defaults)

	generated := structural(values, values["definitions"].(schema))
	addDescriptions(generated, defaults.Content[0])
	properties := generated["properties"].(schema)
	delete(properties, "global") // only for a parent chart
	delete(properties, "enabled")
	// The chart checks these in its templates, where it can give a hint.
	child(properties, "replicas")["minimum"] = 1
	child(properties, "etcd", "properties", "replicas")["enum"] = []any{1, 3, 5, 7}
	child(properties, "instances")["maxItems"] = 20
	// The scale subresource fails for a resource without this field.
	var main struct{ Replicas int }
	readYAML(t, chartDir+"/values.yaml", &main)
	child(properties, "replicas")["default"] = main.Replicas
	delete(child(properties, "replicas"), "nullable")
	version := crd["spec"].(schema)["versions"].([]any)[0].(schema)
	maps.Copy(child(version, "schema", "openAPIV3Schema", "properties", "spec", "properties"), properties)

	want := bytes.NewBufferString("# Code generated from values.schema.json by `make gen`. DO NOT EDIT.\n")
	encoder := yaml.NewEncoder(want)
	encoder.SetIndent(2)
	if err := encoder.Encode(crd); err != nil {
		t.Fatal(err)
	}
	const path = operatorChartDir + "/crd.yaml"
	if *update {
		if err := os.WriteFile(path, want.Bytes(), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if got, _ := os.ReadFile(path); !bytes.Equal(got, want.Bytes()) {
		t.Errorf("%s is out of date; run `make gen`", path)
	}
}

func child(s schema, path ...string) schema {
	for _, key := range path {
		s = s[key].(schema)
	}
	return s
}

// structural translates a JSON schema into the subset that Kubernetes accepts. The operator validates the values with
// the full schema as well.
func structural(in, definitions schema) schema {
	if ref, ok := in["$ref"].(string); ok {
		in = child(definitions, strings.TrimPrefix(ref, "#/definitions/"))
	}
	out := schema{}
	for _, key := range []string{"enum", "pattern", "required", "minimum", "maximum", "minLength", "maxLength", "minItems", "maxItems"} {
		if value, ok := in[key]; ok {
			out[key] = value
		}
	}
	for exclusive, key := range map[string]string{"exclusiveMinimum": "minimum", "exclusiveMaximum": "maximum"} {
		if limit, ok := in[exclusive]; ok {
			out[key], out[exclusive] = limit, true
		}
	}
	if items, ok := in["items"].(schema); ok {
		out["items"] = structural(items, definitions)
	}
	if values, ok := in["additionalProperties"].(schema); ok {
		out["additionalProperties"] = structural(values, definitions)
	}
	if properties, ok := in["properties"].(schema); ok {
		translated := schema{}
		for name, p := range properties {
			property := structural(p.(schema), definitions)
			if strings.HasSuffix(strings.ToLower(name), "replicas") && property["type"] == "integer" {
				property["maximum"] = maxReplicas
			}
			property["nullable"] = true // as in Helm, null removes a default
			translated[name] = property
		}
		out["properties"] = translated
	}
	switch types := strings.Join(typesOf(in), " "); types {
	case "string integer":
		out["x-kubernetes-int-or-string"] = true
	case "object string", "array object": // the second type exists only so that the chart can reject it with a hint
		out["type"] = strings.Fields(types)[0]
	case "string", "integer", "number", "boolean", "array", "object":
		out["type"] = types
	default:
		out["x-kubernetes-preserve-unknown-fields"] = true
	}
	if out["type"] == "object" && in["additionalProperties"] == nil {
		out["x-kubernetes-preserve-unknown-fields"] = true
	}
	return out
}

// typesOf returns the types that a schema allows, except null.
func typesOf(s schema) (types []string) {
	switch t := s["type"].(type) {
	case string:
		return []string{t}
	case []any:
		for _, name := range t {
			types = append(types, name.(string))
		}
	}
	if enum, ok := s["enum"].([]any); ok && !slices.ContainsFunc(enum, func(v any) bool { _, text := v.(string); return !text }) {
		return []string{"string"}
	}
	return slices.DeleteFunc(types, func(name string) bool { return name == "null" })
}

// addDescriptions copies the comments of values.yaml, for `kubectl explain`.
func addDescriptions(s schema, values *yaml.Node) {
	properties, _ := s["properties"].(schema)
	for i := 0; values.Kind == yaml.MappingNode && i < len(values.Content); i += 2 {
		key, value := values.Content[i], values.Content[i+1]
		property, ok := properties[key.Value].(schema)
		if !ok {
			continue
		}
		paragraphs := strings.Split(key.HeadComment, "\n\n")
		comment := paragraphs[len(paragraphs)-1] + " " + key.LineComment + " " + value.LineComment
		if words := slices.DeleteFunc(strings.Fields(comment), func(w string) bool { return w == "#" }); len(words) > 0 {
			property["description"] = strings.Join(words, " ")
		}
		addDescriptions(property, value)
	}
}

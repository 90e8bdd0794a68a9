package operator

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/controller-runtime/pkg/client"
)

// One operator serves all namespaces, so no spec may exhaust its memory. The limits are in the unit of weight.
// TestLimits_BoundTheMemory measures the specs that come closest to them.
const (
	maxSpecWeight = 256 << 10
	// maxRepeatedWeight limits the values that the chart can copy to each container of each set of members.
	maxRepeatedWeight = 2 << 20
	maxRenderedWeight = 2 << 20
	// maxSpecDepth limits the indentation of the rendered values.
	maxSpecDepth = 20
)

// weight estimates the memory for a JSON or YAML text: its bytes, and 32 more for each value and each line.
func weight(text string) int {
	items := 0
	for _, separator := range []string{",", "[", "{", "\n", `\n`} {
		items += strings.Count(text, separator)
	}
	return len(text) + 32*items
}

// readResource returns a resource and the weight of its spec. If that exceeds the limit, the spec has only its
// deletionPolicy, because decoding the largest resource that Kubernetes stores would take too much memory.
func (r *reconciler) readResource(ctx context.Context, key client.ObjectKey) (*unstructured.Unstructured, int, error) {
	var fields map[string]json.RawMessage
	text, err := resourceRequest(r.raw.Get(), key).Do(ctx).Raw()
	if err == nil {
		err = json.Unmarshal(text, &fields)
	}
	if err != nil {
		return nil, 0, err
	}
	size := weight(string(fields["spec"]))
	if size > maxSpecWeight {
		var spec struct {
			DeletionPolicy string `json:"deletionPolicy,omitempty"`
		}
		if err := decodeAsServer(fields["spec"], &spec); err != nil {
			return nil, 0, err
		}
		if fields["spec"], err = json.Marshal(spec); err != nil {
			return nil, 0, err
		}
	}
	resource := newResource()
	return resource, size, decodeAsServer(fields, resource)
}

// patchResource changes a resource or its subresource. It does not decode the response; see readResource.
func (r *reconciler) patchResource(
	ctx context.Context, resource *unstructured.Unstructured, patch client.Patch, subresource ...string,
) error {
	body, err := patch.Data(resource)
	if err != nil {
		return err
	}
	return resourceRequest(r.raw.Patch(patch.Type()), client.ObjectKeyFromObject(resource)).
		SubResource(subresource...).Param("fieldManager", manager).Body(body).Do(ctx).Error()
}

func resourceRequest(request *rest.Request, key client.ObjectKey) *rest.Request {
	return request.AbsPath("/apis", apiVersion).Namespace(key.Namespace).Resource("pghaclusters").Name(key.Name)
}

// checkSize refuses a spec that would take too much memory to render.
func checkSize(c *cluster) error {
	if c.weight > maxSpecWeight {
		return fmt.Errorf("spec: has a size of %d KiB, but the operator allows %d KiB; "+
			"move scripts to initSQLConfigMap, and other long values to extraVolumes",
			c.weight>>10+1, maxSpecWeight>>10)
	}
	var repeated, largest int
	var largestName string
	for _, name := range slices.Sorted(maps.Keys(c.values)) {
		if depth(c.values[name]) > maxSpecDepth {
			return fmt.Errorf("spec.%s: is nested more than %d levels deep; flatten it", name, maxSpecDepth)
		}
		if name == "roles" || name == "databases" || name == "instances" { // rendered once
			continue
		}
		text, err := json.Marshal(c.values[name])
		if err != nil {
			return err
		}
		size := weight(string(text))
		repeated += size
		if size > largest {
			largest, largestName = size, name
		}
	}
	count := func(name string) int {
		list, _ := c.values[name].([]any)
		return len(list)
	}
	const ownContainers = 5
	containers := (1 + count("instances")) * (ownContainers + count("sidecars") + count("initContainers"))
	if repeated*containers > maxRepeatedWeight {
		return fmt.Errorf("spec.%s: has a size of %d KiB, which is too much for %d containers; "+
			"shorten it, or use fewer instances, sidecars and initContainers", largestName, largest>>10, containers)
	}
	return nil
}

func depth(value any) (levels int) {
	items, _ := value.([]any)
	if object, ok := value.(map[string]any); ok {
		items = slices.Collect(maps.Values(object))
	}
	for _, item := range items {
		levels = max(levels, 1+depth(item))
	}
	return levels
}

// checkRendered refuses manifests that would take too much memory to decode.
func checkRendered(manifests map[string]string) error {
	size := 0
	for _, text := range manifests {
		size += weight(text)
	}
	if size > maxRenderedWeight {
		return fmt.Errorf("spec: produces objects with a size of %d KiB, but the operator allows %d KiB; "+
			"use fewer labels, annotations, instances or sidecars", size>>10, maxRenderedWeight>>10)
	}
	for _, text := range manifests {
		if err := checkExpansion(text); err != nil {
			return err
		}
	}
	return nil
}

// checkExpansion refuses YAML aliases, with which a short text can stand for gigabytes. The chart writes none.
func checkExpansion(text string) error {
	if !strings.Contains(text, "&") || !strings.Contains(text, "*") {
		return nil
	}
	var isAlias func(*yaml.Node) bool
	isAlias = func(n *yaml.Node) bool { return n.Kind == yaml.AliasNode || slices.ContainsFunc(n.Content, isAlias) }
	for decoder := yaml.NewDecoder(strings.NewReader(text)); ; {
		var document yaml.Node
		if err := decoder.Decode(&document); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return fmt.Errorf("a value in the spec produces invalid YAML: %w", err)
		}
		if isAlias(&document) {
			return errors.New("a value in the spec produces a YAML alias; remove the characters & and * from names")
		}
	}
}

# Default values of the pgha-operator chart. See docs/how-to/operator.md.

# The operator's image, built from deploy/docker/operator.Dockerfile.
image:
  repository: pgha-operator
  tag: "" # default: the chart's appVersion
  pullSecrets: [] # names of image pull Secrets
# The image of new clusters whose spec names none. A change does not affect existing clusters.
clusterImage:
  repository: pgha
  tag: "" # default: the chart's appVersion; spec.postgresVersion 18 appends -pg18
# Bounds on the number of members of each cluster. A resource outside of them is not applied.
members: {min: 1, max: 20}
# The namespaces whose resources the operator manages, with a Role in each. Empty: all, with a ClusterRole.
namespaces: []
# Install the CustomResourceDefinition, the admission policies and the ClusterRoles for users. A Kubernetes cluster
# needs them once.
clusterObjects: true

resources:
  requests: {cpu: 50m}
  limits: {memory: 256Mi}
nodeSelector: {}
tolerations: []

# What a PghaCluster can make the operator do in its namespace. The operator refuses a spec that produces anything else.
# Its role is derived from this file, and so are the admission policies, which require the same rights of whoever
# creates a resource or changes its spec.

# The kinds of objects, in the order of application. The author must be allowed to create them. For Roles and their
# bindings, the rights that they grant count instead. "monitoring" names the value below spec.monitoring without which
# there is no such object.
objects:
  - {apiVersion: v1, kind: ServiceAccount, resource: serviceaccounts}
  - {apiVersion: rbac.authorization.k8s.io/v1, kind: Role, resource: roles}
  - {apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding, resource: rolebindings}
  - {apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, resource: networkpolicies}
  - {apiVersion: v1, kind: Secret, resource: secrets}
  - {apiVersion: v1, kind: ConfigMap, resource: configmaps}
  - {apiVersion: v1, kind: PersistentVolumeClaim, resource: persistentvolumeclaims}
  - {apiVersion: v1, kind: Service, resource: services}
  - {apiVersion: policy/v1, kind: PodDisruptionBudget, resource: poddisruptionbudgets}
  - {apiVersion: autoscaling/v2, kind: HorizontalPodAutoscaler, resource: horizontalpodautoscalers}
  - {apiVersion: monitoring.coreos.com/v1, kind: PodMonitor, resource: podmonitors, monitoring: podMonitor}
  - {apiVersion: monitoring.coreos.com/v1, kind: PrometheusRule, resource: prometheusrules, monitoring: rules}
  - {apiVersion: apps/v1, kind: StatefulSet, resource: statefulsets}

# The rights that a cluster's Roles may contain.
granted:
  - {group: "", resource: pods, verbs: [get, patch, delete]}
  - {group: "", resource: secrets, verbs: [get, create, patch]}
  - {group: "", resource: persistentvolumeclaims, verbs: [get, patch]}
  - {group: "", resource: configmaps, verbs: [get]}
  - {group: "", resource: endpoints, verbs: [get]}
  - {group: "", resource: events, verbs: [create]}
  - {group: apps, resource: statefulsets, verbs: [get]}
  - {group: coordination.k8s.io, resource: leases, verbs: [get, watch, create, update]}

# What deletionPolicy: Delete removes in addition.
deleted:
  - {group: "", resource: persistentvolumeclaims, verbs: [delete, deletecollection]}
  - {group: "", resource: secrets, verbs: [delete, deletecollection]}
  - {group: coordination.k8s.io, resource: leases, verbs: [delete]}

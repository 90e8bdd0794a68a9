// Package gateway is the code that runs with the service account's token of a member's pod.
//
// RBAC cannot limit a patch to labels: a token that may label a pod may also replace its image. The Helm chart therefore
// mounts the token only in two containers, and the database's container has none. The init container runs
// PrepareSecrets, and the container gateway runs Serve, to whose Unix socket the agent sends its requests. Whoever
// controls PostgreSQL can send such requests too, so they are untrusted. In a pod without a gateway, the agent needs a
// token of its own, and only RBAC limits it.
//
// The gateway allows these requests in the pod's namespace, and refuses all others. RBAC still limits the names.
//
//   - Reading a pod, a StatefulSet or a PersistentVolumeClaim (gateway.go).
//   - Setting or removing the role label and the proxies' label of a pod (pods.go).
//   - Setting or removing the status, heartbeat and version annotations of the gateway's own pod (pods.go).
//   - Deleting a pod gracefully, with its UID as a precondition (pods.go).
//   - Creating an Event of a pod with the reason Problem, Switchover or Failover (pods.go).
//   - Enlarging a claim of the gateway's own pod, up to the limit in the StatefulSet's annotation (claims.go).
//   - Reading a Secret that is annotated as a role's, and setting its known keys (secrets.go).
//   - Setting the superuser's, replication and REST passwords in the members' Secret, but not reading it (secrets.go).
//   - If a Lease is the consensus store: reading, watching and replacing that Lease, and reading Patroni's ConfigMaps
//     and Endpoints of the same scope (store.go).
//
// The gateway builds each request itself from the validated fields. Only the Lease is forwarded unchanged.
//
// Without a request, the package creates and restores the Secrets of a SecretPlan, records its copy of them in an
// annotation of the pod's claim, reports lost Secrets as Events, and removes the role label when its pod terminates.
package gateway

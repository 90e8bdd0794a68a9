// Package kube integrates the agent with Kubernetes. It labels pods with their roles, publishes problems as Events,
// maintains the proxies' Service, enlarges volumes and performs rolling updates. Failover never waits for this package:
// while the API server is down, these updates are delayed and PostgreSQL remains available.
//
// Its requests are those of package kubeclient. In the Helm chart they go through package gateway, which has the token.
package kube

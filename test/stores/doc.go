// Package stores tests the document store on a real ZooKeeper ensemble and a real Kubernetes API server. Run it with
// `make stores`.
package stores

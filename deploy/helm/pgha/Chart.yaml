apiVersion: v2
name: pgha
description: Highly available PostgreSQL with automatic failover, bundled with etcd and HAProxy
type: application
version: 0.1.0-rc.2
appVersion: "0.1.0-rc.2" # default for image.tag
kubeVersion: ">=1.27.0-0"
keywords: [postgresql, database, high-availability, patroni]

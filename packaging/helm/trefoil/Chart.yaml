apiVersion: v2
name: trefoil
description: A Redis-compatible, durable, replicated data store with automatic failover
type: application
version: 0.7.0
appVersion: "0.7.0"
# The pods use the `sleep` action of preStop.
kubeVersion: ">=1.30.0-0"
keywords: [redis, database, replication]

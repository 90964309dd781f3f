apiVersion: v2
name: patroni
description: A highly available PostgreSQL cluster, managed by Patroni in Rust
type: application
version: 0.7.1
appVersion: 0.7.1
kubeVersion: ">=1.25.0-0"
keywords: [postgresql, patroni, high-availability]

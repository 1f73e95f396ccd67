apiVersion: v2
name: storectl
description: An S3-compatible object store that runs as a cluster of equal peers
type: application
version: 0.1.0
appVersion: "0.1.0"
kubeVersion: ">=1.25.0-0"

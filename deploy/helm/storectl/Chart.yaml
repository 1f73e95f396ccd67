apiVersion: v2
name: storectl
description: An S3-compatible object store that runs as a cluster of equal peers
type: application
# `helm package` sets both versions for a release (docs/releasing.md).
version: 0.0.0
appVersion: dev
kubeVersion: ">=1.25.0-0"

"""The `mc` of the container image: the commands of MinIO's client that init jobs and health checks use."""

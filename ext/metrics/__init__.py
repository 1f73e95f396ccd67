"""The built-in extension `metrics`: Prometheus metrics, the recent traffic of the cluster, and its growth (ADR 36)."""

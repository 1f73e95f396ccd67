"""The built-in extension `metrics`: Prometheus metrics, the recent traffic of the cluster, and its growth.

Every process counts its own `requests` and `events`. In the storage process, `collector` sums the meters of all
`processes`, and adds the gauges that `status` and `usage` derive from the cluster. It also feeds `history`, from which
`traffic` computes rates. Only `growth` stores anything on the drives.
"""

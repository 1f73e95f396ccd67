"""The lifecycle of a node: starting, joining a cluster, adding drives, and stopping."""

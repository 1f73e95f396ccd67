"""The lifecycle of a node: starting, joining a cluster, adding drives, and stopping.

Begin with `startup.open_node`. It joins a cluster if necessary (`join`), formats or finds the drives (`preparation`),
and reads the layout (`initial_layout`). It then builds a `core.Core`, which holds the components of the store, and a
`running.Node` around it. `activation` finishes the start once there is a quorum, and `services` lists the background
tasks of the node. The simulator builds only the `Core`.

A planned stop goes through `maintenance`, which asks the `stop_gate`. `copies` keeps a copy of a node or of a store
from acting as its original. `gateways` lets further processes serve the node's clients.
"""

"""The cold tier: storage classes whose data is kept in a bucket of a remote, with transitions and restores.

The daily `scan` finds the versions that are due, and `transition` moves each of them. Every step that could leave a
copy behind is first recorded as one of the durable `tasks`. The `worker` runs those: it deletes the copies that no
version refers to, and carries out each `restore`. The `scrubber` checks that the copies still exist.

All of them reach the remote through `storage` and `copies`. The rules for a tiered record are in
`cluster.register.tiering`, and `cluster.objects` reads tiered data for clients.
"""

"""The queues in which a drive keeps work for healing: hints, missing rows and shards, and reference checks."""

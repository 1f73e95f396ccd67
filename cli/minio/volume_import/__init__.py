"""Imports MinIO's volumes in place, while the node serves clients (ADR 117).

start/      before the first client: the identities, the buckets, and the reasons to refuse
gate        gives a key its record when a request first touches it, through `keys` and `pages`
sweep       does so for all other keys
reading     serves the data of these records from MinIO's files
removal/    moves that data to the drives, and removes the files
background  runs the sweep and the removal, whose progress cluster.objects.import_state stores
service     connects all this to a node
"""

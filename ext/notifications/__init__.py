"""Event notifications: sends the changes of buckets to targets, and shows them to watchers.

The `rules` of a bucket subscribe it to the change feed, which keeps a queue for each of the `targets`. `delivery` takes
batches from such a queue, has `messages` format them, and passes them to one of the `senders`. `attempts` decides which
failures make `dead_letters`. Watches (`watching`, `listening`) bypass the queues, and poll the memory of all processes.
"""

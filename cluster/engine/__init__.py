"""The storage engine of one drive: its index, the rows in that index, and its shard files.

It has three layers. `index` is the database, and knows nothing of what its rows mean. `rows` keeps the registers, the
shards and the work queues of a drive in such an index, and is shared by all kinds of drives and by the simulator.
`local` adds the directory, the shard files and the threads, and implements the `Drive` interface with them.
"""

"""The RPCs between processes: their messages and framing, their client, and their server.

Each RPC is one stream of `cluster.transport`. `messages` defines what is sent, `framing` delimits it, and a
`calls.Call` is one side of the exchange.

On the client, `peers` keeps one `node.RemoteNode` for each other node, and `drive.RemoteDrive` makes a drive of that
node look like a local one. Register operations share long RPCs, which carry them in batches (`register_stream`, with
the bookkeeping in `operations`). The shards of one chunk share an RPC as well (`transfers`).

On the server, `server.DriveServer` checks the caller and refuses duplicates (`replay`). It passes register operations
and small requests to `drive_requests`, and reads and writes of shards to `shard_requests`. Both sides use
`register_codec` for the checks that the types of the messages cannot express.
"""

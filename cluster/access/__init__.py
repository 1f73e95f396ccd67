"""Accounts, users, access keys and policies, and the master key that encrypts their secrets.

Each identity is a record in a system register of its own. `records` defines them, and `registers` reads and writes
them. Changes go through `editor`, which also notifies the peers. `directory`, `access_keys`, `roles`, `passwords`,
`sessions` and `registries` build the operations of administrators on it.

A request is authenticated through `credentials`. It keeps the records in `leases`, a cache whose entries may be used
for a short time without a read. `resolve` follows an access key, or a session from `session_tokens`, through these
records to its user and policies.

`keyring` loads the master key and the root key pair when a node starts, with the help of `master_key`, `key_server`
and `root_history`. `rotation` defines the steps by which the master key is replaced, and `rewrap` encrypts the records
again. `key_encryption_keys` holds the keys that protect encrypted objects.
"""

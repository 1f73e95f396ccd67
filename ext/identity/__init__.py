"""Authentication for all interfaces of a node: access keys, passwords, sessions and OpenID Connect.

`authenticator` verifies credentials and issues sessions, and `credentials` turns their holders into the identities that
policies see. `ldap`, `oidc` and `roles` establish the origin of a session in other ways than by a password or a key,
and `token_service` offers those ways to the clients of STS. The records themselves are in `cluster.access`.
"""

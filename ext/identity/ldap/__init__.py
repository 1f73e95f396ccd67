"""Signs in the people of an LDAP directory, and keeps their users in step with it.

`client` runs the blocking `searches` in worker threads, each over a new `connection`. `sign_in` verifies a password,
and `sync` looks up all known people at intervals. Both store what they learn through `users`.
"""

"""The cryptography of server-side encryption, and the request headers that select a key."""

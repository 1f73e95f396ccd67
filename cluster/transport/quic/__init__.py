"""Peer connections over QUIC (RFC 9000): aioquic's sans-I/O core, with one Trio driver per UDP socket."""

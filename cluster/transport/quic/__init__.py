"""Connects peers by QUIC (RFC 9000): aioquic's sans-IO core, driven by one Trio pump for each UDP socket."""

"""The gRPC API (ADR 53). Only `extension`, `meters` and `status` may be imported before a node has forked."""

"""Records of requests, admin operations and log events, for the audit log and the live feed."""

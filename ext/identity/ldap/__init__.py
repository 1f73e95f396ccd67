"""Signs in the people of an LDAP directory, and keeps their users in step with it (ADR 67)."""

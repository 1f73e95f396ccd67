"""Authorization of requests: gathers the policies, ACLs and condition keys that apply, and decides."""

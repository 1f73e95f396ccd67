"""The commands for buckets and accounts, and for where their data and events go: remotes, tiers and targets."""

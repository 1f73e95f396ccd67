"""Forms erasure sets, changes the layout step by step, and computes how many failures it tolerates."""

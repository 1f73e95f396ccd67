"""OpenID Connect: providers, their ID tokens, and the sign-in to the console."""

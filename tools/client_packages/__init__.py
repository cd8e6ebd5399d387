"""Packages the Rust client, and builds programs outside the repository. See tools/package-client."""

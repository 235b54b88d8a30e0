"""End-to-end tests of the real binary. `run.sh` runs them, and docs/testing.md describes them."""

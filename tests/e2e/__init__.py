"""End-to-end tests of the real binary. `run.sh` runs them, and docs/development/testing.md describes them."""
